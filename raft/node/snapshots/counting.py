"""Counts the columns of a hand-written state machine between its snapshots.

A release may be rolled back before it has stored any snapshot, and perhaps because it has crashed.
The older release can protect only the fields that are on record. So a child counts them at growing
intervals after a start, and at a clean stop. Without that last count, a field that was still blank
may have got data since, so it is protected too.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Any, Final

import msgspec
from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft.node.context import NodeContext
from raft.node.snapshots.filled import Filled
from raft.replica.check.verdict import Verdict
from raft.runtime.forked import Child, ChildFailed

LONGEST_PAUSE_SECONDS: Final = 3600.0
"""The pause between two counts is half the node's uptime, up to this limit."""

PAUSE_FACTOR: Final = 20
"""The pause is also so many times as long as a count takes, which bounds its share of a CPU."""

STOP_SECONDS: Final = 3.0
"""How long a stop waits for its count."""

_log = Logger()


@define(eq=False)
class Counting:
    """The counts of one node. `fork` returns the child, or None if there is nothing to count."""

    context: NodeContext
    in_thread: Callable[..., Deferred[Any]]
    filled: Filled
    fork: Callable[[], Child | None]
    _started_at: float = field(init=False)
    _due_at: float = 0.0
    _seconds: float = 0.0
    """The duration of the last count."""
    _index: int = 0
    """The last entry that a count has covered."""
    _child: Child | None = None

    def __attrs_post_init__(self) -> None:
        """Note the time of the start."""
        self._started_at = self.context.clock()

    def run_checks(self) -> None:
        """Begin a count if one is due. Call it once a second."""
        if self._child is None and self.context.clock() >= self._due_at:
            Deferred.fromCoroutine(self._count())

    def stop(self) -> None:
        """End the present count."""
        if self._child is not None:
            self._child.give_up("the node needs its time or its memory")

    async def count_at_stop(self) -> None:
        """Count for the last time, unless the state is too large for a quick stop."""
        if self._seconds < STOP_SECONDS:
            timer = self.context.reactor.callLater(STOP_SECONDS, self.stop)
            await self._count()
            if timer.active():
                timer.cancel()
        if self._index == self.context.replica.last_applied:
            await self.in_thread(self.filled.note_stop)

    async def _count(self) -> None:
        context, replica = self.context, self.context.replica
        began, index = context.clock(), replica.last_applied
        # A node with `hold`, or within a restore, lacks data that may be on record already.
        if index == self._index or context.settings.hold or replica.checkpoint() is None:
            return
        try:
            if (child := self.fork()) is None:
                return
            self._child = child
            await self.in_thread(self._record, child)
            self._index = index
        except ChildFailed as error:
            _log.info("The state's fields were not recorded, because {error}", error=error)
        self._child, now = None, context.clock()
        self._seconds = now - began
        pause_seconds = min((now - self._started_at) / 2, LONGEST_PAUSE_SECONDS)
        self._due_at = now + max(pause_seconds, PAUSE_FACTOR * self._seconds)

    def _record(self, child: Child) -> None:
        with closing(child):
            verdict = msgspec.msgpack.decode(next(child), type=Verdict)
        # The other release's columns stay on record for as long as this one lacks some of them.
        if not verdict.dropped:
            self.filled.note_state(verdict.columns)
