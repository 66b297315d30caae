"""Once a second a node takes its figures, tells the other members, and judges itself."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred

from raft.core.outputs import Role, RoleChanged
from raft.node.health.figures import Figures, usual
from raft.node.health.reports import Condition, NodeReport, Reports
from raft.node.health.slow_leader import SlowLeader
from raft.node.health.slowness import SlownessWatch
from raft.node.turn.turn import Turn
from raft.transport.peers import PeerNetwork

PULSE_SECONDS: Final = 1.0
CURRENT_TIMEOUTS: Final = 5
"""A state is current if it was so within this number of election timeouts."""
ERROR_CHARACTERS: Final = 300


class Pulse:
    """The one slow timer of a node.

    Attributes:
        election_count: how often the node has stood for election.
    """

    def __init__(
        self,
        turn: Turn,
        network: PeerNetwork,
        slowness: SlownessWatch,
        hand_over: Callable[[str, float], Deferred[str]],
    ) -> None:
        """Take the reports of `network`; start nothing."""
        self._turn, self._slowness = turn, slowness
        self._context = context = turn.context
        # An application's own storage may measure nothing.
        syncs: Callable[[], Any] = partial(getattr, context.storage, "sync_seconds", deque())
        self.figures = Figures(turn.pending.writes.commit_seconds, syncs, turn.log.saves.sizes)
        self.reports = Reports(context, network)
        self.slow_leader = SlowLeader(context, self.figures, self.reports, hand_over)
        self.election_count = 0
        self._call: Any = None
        self._leader: str | None = None
        self._lost_at = self._found_at = context.clock()
        self._started_at = self._beaten_at = context.clock()
        network.take_reports(self.reports.heard)

    def start(self) -> None:
        """Beat in a second, unless the settings turn that off."""
        if self._context.settings.reports and self._context.turns.is_open:
            self._beaten_at = self._context.clock()
            self._call = self._context.reactor.callLater(PULSE_SECONDS, self._beat)

    def stop(self) -> None:
        """Beat no more."""
        call, self._call = self._call, None
        if call is not None:
            call.cancel()

    def role_changed(self, change: RoleChanged) -> None:
        """Take note of a new role."""
        self.election_count += change.role is Role.CANDIDATE
        self.slow_leader.role_changed(change)
        before, self._leader = self._leader, change.leader
        if before != change.leader:
            now = self._found_at = self._context.clock()
            if before is not None:
                # The leader was gone before this node gave up waiting for it.
                most = 2 * self._context.server.options.election_timeout_seconds
                self._lost_at = now if before == self._context.id else now - min(self._age(), most)

    @property
    def leaderless_seconds(self) -> float:
        """The length of the present time without a leader, or of the last one."""
        return round((self._found_at if self._leader else self._context.clock()) - self._lost_at, 3)

    def _age(self) -> float:
        context = self._context
        return self._turn.staleness.age_seconds(context.server, context.replica, context.clock())

    def unready(self) -> str:
        """Return why the node does not serve clients as promised, or nothing."""
        context, server = self._context, self._context.server
        if context.settings.hold:
            return "it holds its machine"
        if context.storage.full:
            return f"there is no room in {context.settings.data_directory}"
        if server.configuration.member(context.id) is None:
            return "it is no member of a cluster"
        if server.leader_id is None:
            return "it knows no leader"
        is_old = self._age() > CURRENT_TIMEOUTS * server.options.election_timeout_seconds
        is_busy = self._turn.snapshots.installing.is_active or server.is_repairing
        return "it catches up with the cluster" if is_old or is_busy else ""

    def _beat(self) -> None:
        self._call = None
        now, server = self._context.clock(), self._context.server
        seconds, log = max(now - self._beaten_at, PULSE_SECONDS), server.log
        self.start()
        stalled, self._slowness.recent_stall = self._slowness.recent_stall, 0.0
        load = self.figures.take(
            seconds,
            max(stalled, seconds - PULSE_SECONDS),
            self._slowness.save_seconds(now),
            log.size_bytes(server.commit_index + 1, log.last_index + 1),
        )
        is_fit = not self.slow_leader.slowness(times=2) and not self.unready()
        own = server.role.value, is_fit, self._condition(now)
        if server.role is Role.LEADER:
            self.reports.send(self.reports.as_leader(NodeReport(*own, load=load)))
            self.slow_leader.judge()
        else:
            self.reports.send(NodeReport(*own))

    def _condition(self, now: float) -> Condition:
        context, snapshots, log = self._context, self._turn.snapshots, self._context.server.log
        return Condition(
            sync_seconds=usual(self.figures.disk),
            stall_seconds=usual(self.figures.reactor),
            slow=self.slow_leader.slowness(),
            log_bytes=log.size_bytes(log.first_index, log.last_index + 1),
            snapshot_index=context.server.snapshot_index,
            snapshot_bytes=snapshots.policy.size_bytes,
            uptime_seconds=int(now - self._started_at),
            storage_full=context.storage.full,
            machine_held=context.settings.hold,
            snapshot_error=snapshots.last_error[:ERROR_CHARACTERS]
            .encode(errors="replace")
            .decode(),
        )
