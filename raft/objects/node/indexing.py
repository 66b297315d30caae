"""Builds and updates the indexes of a `Durable` class between turns, on every node.

A follower therefore has them when it is elected.
"""

from __future__ import annotations

from typing import Any, Final

from attrs import define
from twisted.logger import Logger

from raft.node.context import NodeContext
from raft.objects.interfaces import IndexBuilder

_log = Logger()

BUILDING: Final = "it is building its indexes"
DELAY_SECONDS: Final = 0.02
"""The changes of this time are indexed together."""
BUILD_SECONDS: Final = 0.005
UPDATE_SECONDS: Final = 0.02
"""The lengths of the steps. An update must keep up with the slices in which commands run."""
QUICK_ROWS: Final = 10_000
"""Indexing so many rows takes less time than a leadership transfer would save."""


@define(eq=False)
class Indexing:
    """Schedules the steps of `builder`."""

    context: NodeContext
    builder: IndexBuilder
    _call: Any = None
    _is_current: bool = False
    _has_served: bool = False
    _began_at: float | None = None

    def unready(self) -> str:
        """Return why the node is not ready, or "". Call it only if it is otherwise ready.

        A node that has served stays ready after a large command or with bad rows, as all have them.
        """
        builder, self._is_current = self.builder, True
        self._note_if_done()
        if self._has_served:
            return "" if builder.is_warm or builder.is_built else BUILDING
        return builder.fault or BUILDING

    def _note_if_done(self) -> None:
        if self._is_current and not self._has_served:
            self._has_served = not (self.builder.backlog or self.builder.fault)

    def fault(self) -> str:
        """Return why another node may serve clients better, or "".

        After a migration or a restore all nodes are building, although their reports lag.
        """
        is_slow = not self._has_served and self.builder.backlog > QUICK_ROWS
        return BUILDING if is_slow else self.builder.fault

    def update(self) -> None:
        """Schedule a step if one is needed. Call this at the end of a turn."""
        if self._call is not None or self.context.replica.is_restoring:
            return
        if self.builder.backlog or self.builder.is_counting:
            is_urgent = not (self.builder.is_warm and self.builder.is_built)
            self._call = self.context.reactor.callLater(
                0 if is_urgent else DELAY_SECONDS, self._step
            )

    def stop(self) -> None:
        """Cancel the next step."""
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _step(self) -> None:
        context, builder, self._call = self.context, self.builder, None
        if context.replica.is_restoring or not context.turns.is_open:
            return
        was_warm, now = builder.is_warm, context.clock()
        if not was_warm and self._began_at is None and builder.backlog > QUICK_ROWS:
            self._began_at = now
            _log.info(
                "Indexing {count} rows; calls to this node wait for it", count=builder.backlog
            )
        end = now + (UPDATE_SECONDS if builder.is_built else BUILD_SECONDS)
        context.calls.run("index", builder.step, lambda: context.clock() > end)
        self._note_if_done()
        if not was_warm and builder.is_warm:
            context.turns.request_checks()
        if self._began_at is not None and builder.is_warm:
            _log.info("The indexes are built, after {seconds:.1f} s", seconds=now - self._began_at)
            self._began_at = None
        self.update()
