"""Transfers the leadership away from a leader that is slow, but not slow enough to be deposed.

Such a leader delays all requests. It transfers only if its disk or reactor has been slow for
several seconds, and another voter is healthy. The load itself may make every leader slow. So after
a transfer, a node makes no further transfer for a minute, and that pause doubles each time.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from attrs import Factory, define
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft.core.outputs import Role, RoleChanged
from raft.errors import RaftError
from raft.node.context import NodeContext
from raft.node.health.measurements import WINDOW, Measurements, usual
from raft.node.health.slowness import SLOW
from raft.node.succession.successors import Successors

_log = Logger()

LASTING: Final = WINDOW // 2
"""A node counts as slow if it was slow in at least this many of the recent seconds."""
FIRST_SECONDS: Final = 60.0
LONGEST_SECONDS: Final = 3600.0
TRANSFER_SECONDS: Final = 3.0
REASONS: Final = {
    "slow-disk": "an fsync of its disk takes {seconds:.2f} s (timings.slow_disk)",
    "slow-reactor": "its process stalls for {seconds:.2f} s at a time (timings.slow_reactor)",
    "hung-disk": "its disk has saved nothing for {seconds:.2f} s (timings.disk_timeout)",
}


@define(eq=False)
class SlowLeader:
    """Measures whether this node is too slow to lead, and if so transfers the leadership.

    Attributes:
        counts: how often the node gave up leadership, by reason.
        last_reason: the reason for the last time, or "".
    """

    context: NodeContext
    measurements: Measurements
    successors: Successors
    transfer_leadership: Callable[[str, float], Deferred[str]]
    counts: dict[str, int] = Factory(lambda: dict.fromkeys(REASONS, 0))
    last_reason: str = ""
    _leads: bool = False
    _slow_index: int = 0
    """The last applied entry when this leader became slow. It is 0 while the node is not slow."""
    _not_before: float = -math.inf
    _backoff_seconds: float = FIRST_SECONDS

    def slowness(self, times: int = LASTING) -> str:
        """Return "slow-reactor" or "slow-disk" if at least `times` recent seconds were that slow.

        Returns "" if neither the reactor nor the disk was slow that often.
        """
        settings = self.context.settings
        # Check stalls first, because a stalled process also delays the thread that measures the
        # disk.
        for kind, recent, limit in (
            ("slow-reactor", self.measurements.reactor, settings.slow_reactor_seconds),
            ("slow-disk", self.measurements.disk, settings.slow_disk_seconds),
        ):
            limit = SLOW * settings.options.election_timeout_seconds if limit is None else limit
            if limit and sum((each or 0) > limit for each in recent) >= times:
                return kind
        return ""

    def check(self) -> None:
        """Transfer leadership if this node leads, is slow, and knows a healthy voter.

        It does nothing during the backoff that follows an earlier attempt.
        """
        now = self.context.clock()
        if self.context.server.role is not Role.LEADER or now < self._not_before:
            return
        if now > self._not_before + LONGEST_SECONDS:
            self._backoff_seconds = FIRST_SECONDS
        if not (kind := self.slowness()):
            self._slow_index = 0
            return
        self._slow_index = self._slow_index or self.context.replica.last_applied
        if transfer_target := self._transfer_target(
            self._slow_index if kind == "slow-reactor" else 0
        ):
            self._not_before = now + WINDOW
            Deferred.fromCoroutine(self._transfer_leadership(kind, transfer_target))

    def _transfer_target(self, index: int) -> str | None:
        """Return the best of the good successors that have applied entry `index`, or None.

        That entry was slow on this node. A voter that is healthy after it is not slowed down by the
        load itself.
        """
        server, successors = self.context.server, self.successors
        others = sorted(server.configuration.voters - {server.id})
        good = [
            id
            for id in sorted(others, key=server.match_index, reverse=True)
            # To a leader that stalls, every follower seems to lag.
            if not successors.obstacles(id)._replace(lag="").gravest
            if (successors.reports.newest[id].last_applied or 0) >= index
        ]
        return successors.best(good)

    async def _transfer_leadership(self, kind: str, transfer_target: str) -> None:
        id, recent = (
            self.context.id,
            self.measurements.disk if kind == "slow-disk" else self.measurements.reactor,
        )
        reason = REASONS[kind].format(seconds=usual(recent))
        _log.warn(
            "{id} is transferring the leadership to {transfer_target}: {reason}",
            id=id,
            transfer_target=transfer_target,
            reason=reason,
        )
        try:
            await self.transfer_leadership(transfer_target, TRANSFER_SECONDS)
        except RaftError as error:
            _log.info("{id} could not transfer the leadership: {error}", id=id, error=error)
            return
        self.counts[kind] += 1
        self.last_reason = reason
        self._not_before = self.context.clock() + self._backoff_seconds
        self._backoff_seconds = min(2 * self._backoff_seconds, LONGEST_SECONDS)

    def role_changed(self, change: RoleChanged) -> None:
        """Log the reason if the core has stepped down because the disk hangs."""
        led, self._leads, self._slow_index = self._leads, change.role is Role.LEADER, 0
        server = self.context.server
        seconds = server.now - server.unsaved_since
        if led and not self._leads and seconds >= server.options.disk_timeout_seconds:
            self.counts["hung-disk"] += 1
            self.last_reason = REASONS["hung-disk"].format(seconds=seconds)
            _log.warn(
                "{id} has stepped down as leader: {reason}", id=server.id, reason=self.last_reason
            )
