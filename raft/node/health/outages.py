"""Whether writes and reads work, as a client would find it.

The leader decides this by the outcome: whether its entries are committed and applied within the
request timeout, and whether clients reach it. What it knows of the members only names the cause, or
gives the verdict before the first write has failed. Followers repeat the leader's verdict.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from raft.core.roles import Leader
from raft.errors import NotAppended, cause_of
from raft.formats.records import Kind, encode_sessions
from raft.node.context import NodeContext
from raft.node.health.client_port import ClientPortCheck
from raft.node.health.reports import Outage, Reports
from raft.node.requests.answers import nobody
from raft.node.requests.batches import Batch
from raft.node.requests.pending import PendingRequests


@define(eq=False)
class Outages:
    """The verdict of one node.

    Attributes:
        has_expired: tells whether this node's certificate has expired.
    """

    context: NodeContext
    pending: PendingRequests
    reports: Reports
    client_port: ClientPortCheck
    has_expired: Callable[[], bool]
    _write_seconds: float = 0.0
    """How long this leader's most recent writes took."""

    def check(self, now: float, write_seconds: float | None) -> None:
        """Take the median of the last second's writes, if there were any."""
        timeout = self.context.settings.timeout_seconds
        if not isinstance(self.context.server.state, Leader):
            self._write_seconds = 0.0
        elif write_seconds is not None:
            self._write_seconds = write_seconds
        if self._write_seconds >= timeout and not self.pending.writes.appended:
            # Clients may have given up, so an entry without effect finds out when it is over.
            self.pending.write(Batch([encode_sessions([])], now + timeout, nobody, Kind.KEEP_ALIVE))

    def own_fault(self) -> str:
        """Return why this node could not serve clients as their leader, or nothing."""
        if self.context.storage.full:
            return "its disk is full"
        return self._closed_port()

    def _closed_port(self) -> str:
        if self.has_expired():
            return "its certificate has expired"
        if not isinstance(self.context.server.state, Leader) or not self.client_port.is_deserted:
            return ""
        near = (each for id, each in self.reports.newest.items() if self.reports.is_near(id))
        cause = next(filter(None, (each.leader_unreachable for each in near)), "")
        return cause and f"clients do not reach it ({cause})"

    def can_lead(self, id: str) -> bool:
        """Tell whether another member could serve clients; an older release may not say."""
        if (report := self.reports.newest.get(id)) is None:
            return True
        is_well = not (
            report.fault or report.condition.storage_full or report.condition.machine_held
        )
        return is_well and self.reports.is_near(id)

    def current(self) -> Outage | None:
        """Return what does not work, and why; None if writes and reads work."""
        server = self.context.server
        if isinstance(server.state, Leader):
            return self._as_leader(server.state)
        if server.leader_id is None:
            return Outage("no-leader", f"{server.id} knows no leader")
        report = self.reports.newest.get(server.leader_id)
        if report is None or report.role != "leader":
            return None
        call = report.condition.slow_call
        if call and call.is_running and call.seconds >= self.context.settings.timeout_seconds:
            return Outage("slow", f"the leader, {server.leader_id}, is in a slow call")
        return report.outage

    def _as_leader(self, leader: Leader) -> Outage | None:
        context, server, id = self.context, self.context.server, self.context.id
        if context.settings.hold:
            return Outage("held", f"the leader, {id}, runs with --hold")
        if closed := self._closed_port():
            return Outage(
                "expired" if self.has_expired() else "client-port", f"{id} leads, and {closed}"
            )
        writes, now = self.pending.writes, context.clock()
        # A new leader answers no read before it has applied an entry of its term.
        is_new = context.replica.last_applied < leader.first_index
        since = writes.appended[0].appended_at if writes.appended else now
        waited = now - (leader.elected_at if is_new else since)
        is_late = waited >= context.settings.timeout_seconds
        if is_late and server.commit_index > context.replica.last_applied:
            return Outage("slow", f"the leader, {id}, has not applied the committed entries")
        if cause := self._refusal_of_writes():
            return Outage("members", cause, reads_work=not is_new)
        if is_late:
            slow = [each for each in server.configuration.voters if self._lacks_entries(each)]
            cause = f"the last entries are not on the disk of {', '.join(sorted(slow)) or id}"
            return Outage("slow", cause, reads_work=not is_new)
        seconds = writes.commit_seconds[-1] if writes.commit_seconds else self._write_seconds
        if seconds >= context.settings.timeout_seconds:
            return Outage("slow", f"the last writes took {seconds:.1f} s", reads_work=True)
        return None

    def _lacks_entries(self, id: str) -> bool:
        server = self.context.server
        return server.match_index(id) <= server.commit_index

    def _refusal_of_writes(self) -> str:
        """Return why no write can succeed, if that is known before one has failed."""
        context, configuration = self.context, self.context.server.configuration
        if context.storage.full:
            return f"the disk of the leader, {context.id}, is full"
        faults = dict.fromkeys(self.reports.away(), "is unreachable")
        for id, report in self.reports.newest.items():
            if report.condition.storage_full and id != context.id:
                faults.setdefault(id, "has a full disk")
        voters = configuration.voters | configuration.outgoing
        if not configuration.majority(voters - faults.keys()):
            named = ", ".join(f"{id} {faults[id]}" for id in sorted(voters & faults.keys()))
            return f"no majority can store entries ({named})"
        if context.replica.versions.is_behind:
            return "not all members support the state machine's version"
        try:
            if context.replica.schemas is not None and not context.replica.schemas.active_schema:
                self.pending.first_schema()
        except NotAppended as error:
            return cause_of(error)
        return ""
