"""Transfers the leadership away from a new leader that still has many entries to apply.

An election compares logs, and not how much of them is applied. But a leader answers nothing until
it has applied the first entry of its term. So the leader transfers to a voter that has applied that
entry already. While all voters are behind, it keeps the leadership.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import frozen
from twisted.internet.defer import Deferred

from raft.core.outputs import Refusal
from raft.core.roles import Leader
from raft.formats.records import Kind
from raft.node.context import NodeContext
from raft.node.health.outages import Outages
from raft.node.requests.pending import PendingRequests
from raft.node.requests.refusals import refusal

_SAFE_TO_RETRY = (Kind.REGISTER, Kind.KEEP_ALIVE, Kind.SESSION_COMMAND)
"""A write without a session goes on waiting, because only this node can return its result."""


@frozen
class LaggingLeader:
    """Detects the backlog, and finds a voter without one. `UnfitLeader` times the transfer."""

    context: NodeContext
    pending: PendingRequests
    outages: Outages
    transfer_leadership: Callable[[str, float], Deferred[str]]
    last_reported: Callable[[], int]

    def fault(self) -> str:
        """Return what this leader has to apply before it can serve, or ""."""
        server = self.context.server
        if not isinstance(server.state, Leader):
            return ""
        count = min(server.state.first_index, server.apply_end) - 1
        count -= self.last_reported()
        return f"it has yet to apply {count:,} entries of earlier leaders" if count > 0 else ""

    def can_lead(self, id: str) -> bool:
        """Return whether voter `id` has applied this leader's first entry, and could serve."""
        leader = self.context.server.state
        report = self.outages.reports.newest.get(id)
        if not isinstance(leader, Leader) or report is None:
            return False
        return (report.last_applied or 0) >= leader.first_index and self.outages.can_lead(id)

    def transfer(self, target: str, seconds: float) -> Deferred[str]:
        """Transfer the leadership, and then redirect the requests that wait for the backlog."""
        return self.transfer_leadership(target, seconds).addCallback(self._redirect)

    def _redirect(self, leader: str) -> str:
        self.pending.reads.fail_confirmed(refusal(self.context, Refusal.LOST_LEADERSHIP))
        self.pending.writes.give_up_by(self.context.clock(), _SAFE_TO_RETRY)
        self.context.turns.schedule()
        return leader
