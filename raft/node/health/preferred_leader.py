"""The healthy, current voter with the highest priority leads.

Every node tells its core the priorities from the health reports, which order the elections. A
leader has an `UnfitLeader` for each voter with a higher priority, whose fault is that this voter
could lead. So each voter has its own backoff, and one that flaps does not delay the others.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from attrs import Factory, define
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from raft.core import events as ev
from raft.core.roles import Leader
from raft.node.context import NodeContext, Serving
from raft.node.health.outages import Outages
from raft.node.health.reports import Preference, Reports
from raft.node.health.unfit_leader import UnfitLeader
from raft.node.upgrades.policy import Upgrades

FIRST_SECONDS: Final = 3.0
"""How long a voter must be able to lead before its first transfer. Each further one doubles it."""
UNABLE: Final = -1
"""The priority in elections of a voter that is down or unfit, so that nobody waits for it."""


@define(eq=False)
class PreferredLeader:
    """Follows the voters' priorities. While they are equal, it has no effect.

    Attributes:
        transfer: transfers leadership to a node, with a timeout in seconds.
    """

    context: NodeContext
    serving: Serving
    reports: Reports
    outages: Outages
    upgrades: Upgrades
    transfer: Callable[[str, float], Deferred[str]]
    _transfers: dict[str, UnfitLeader] = Factory(dict)
    _posted: dict[str, int] = Factory(dict)
    _chosen_term: int = 0
    """The last term whose leader an operator is known to have chosen."""

    @property
    def is_chosen(self) -> bool:
        """Whether an operator has chosen the present leader."""
        return self._chosen_term == self.context.server.current_term

    def update(self) -> None:
        """Pass on changed priorities, and transfer the leadership if that is due."""
        own, differ = self.context.settings.priority, False
        for report in self.reports.newest.values():
            differ |= report.preference.priority != own
            self._chosen_term = max(self._chosen_term, report.preference.chosen_term)
        if not (differ or self._posted):
            return
        if (priorities := self._election_priorities()) != self._posted:
            self._posted = priorities
            self.context.turns.post(ev.Priorities(priorities))
        voters, better = self.context.server.configuration.voters, self._better_than(own)
        self._transfers = {id: each for id, each in self._transfers.items() if id in voters}
        for id in better:
            if id not in self._transfers:
                self._transfers[id] = self._transfer_to(id)
        # The best voter goes first, because a transfer in progress restarts the others' waits.
        for id in [*better, *sorted(self._transfers.keys() - better)]:
            self._transfers[id].update()
        self._publish()

    def _transfer_to(self, id: str) -> UnfitLeader:
        fault = partial(self._fault, id)
        return UnfitLeader(
            self.context, fault, id.__eq__, self.transfer, FIRST_SECONDS, is_urgent=False
        )

    def _election_priorities(self) -> dict[str, int]:
        """Return the voters' priorities for the core, or nothing if they are equal."""
        context, newest = self.context, self.reports.newest
        voters, own = sorted(context.server.configuration.voters), context.settings.priority
        known = {id: self.reports.priority(id) for id in voters}
        # A voter that has not reported yet must not make equal priorities look different.
        found = {id: own if priority is None else priority for id, priority in known.items()}
        if len(set(found.values())) < 2:
            return {}
        for id in voters:
            is_down = id != context.id and not context.network.is_connected(id)
            # `is_fit` does not serve here, because no node is fit while there is no leader.
            report = newest.get(id)
            if is_down or (
                report and (report.fault or report.condition.slow or report.has_backlog)
            ):
                found[id] = UNABLE
        return found

    def _better_than(self, priority: int) -> list[str]:
        """Return the voters with a higher priority, the best first."""
        voters = self.context.server.configuration.voters
        ranked = sorted((-(self.reports.priority(id) or 0), id) for id in voters)
        return [id for negated, id in ranked if -negated > priority]

    def _fault(self, id: str) -> str:
        is_better = (self.reports.priority(id) or 0) > self.context.settings.priority
        if not is_better or self._voter_obstacle(id) or self._leader_obstacle():
            return ""
        return f"{id} has a higher priority"

    def _leader_obstacle(self) -> str:
        """Return why this leader stays, whichever voter could take over, or ""."""
        context, server = self.context, self.context.server
        if self.is_chosen:
            return f"an operator has chosen {context.id}; another raft transfer ends that"
        if self.serving.is_stopping or (isinstance(server.state, Leader) and server.state.transfer):
            return "the leadership is being transferred"
        if server.configuration.is_joint or server.configuration.target:
            return "the members are changing"
        if context.replica.is_restoring or context.replica.restorations.current is not None:
            return "a backup is being restored"
        is_migrating = context.extension.condition().get("migration") == "running"
        if is_migrating or self.upgrades.is_finalizing() or self.outages.limit.awaits_majority():
            return "an upgrade is being finalized"
        return ""

    def _voter_obstacle(self, id: str) -> str:
        """Return why voter `id` should not take over from this node now, or ""."""
        context, leader = self.context, self.context.server.state
        if not isinstance(leader, Leader) or id not in leader.progress:
            return "it is not a follower of this node"
        timeout = context.settings.options.election_timeout_seconds
        is_silent = context.server.now - leader.progress[id].heard_at > timeout
        if is_silent or not self.reports.is_near(id) or id not in self.reports.newest:
            return "it is unreachable"
        report = self.reports.newest[id]
        if reason := report.fault or report.preference.unable or report.condition.index_fault:
            return reason
        if report.condition.migration in ("rehearsing", "running"):
            return f"it is {report.condition.migration} a migration"
        # Until the switch, a leader with the new code may have to give the leadership back.
        if self.upgrades.runs_other_code(id) and not self.upgrades.runs_active_schema(id):
            return "it runs other code than the leader, and the upgrade is not complete"
        is_behind = leader.progress[id].match_index < leader.first_index or report.has_backlog
        if is_behind or self.reports.lag_seconds(id) > timeout:
            return "it is catching up"
        if not (report.is_fit and self.outages.can_lead(id)):
            return "it is slow or not ready"
        return ""

    def best(self, able: list[str]) -> list[str]:
        """Return those of the voters `able` that should succeed this leader first."""
        if not self._posted:
            return able
        current = [id for id in able if not self._voter_obstacle(id)] or able
        highest = max((self.reports.priority(id) or 0 for id in current), default=0)
        return [id for id in current if (self.reports.priority(id) or 0) == highest]

    def keep(self, leader: str) -> str:
        """Let `leader`, whom an operator has just chosen, keep its term. Return its id."""
        self._chosen_term = self.context.server.current_term
        self.announce()
        return leader

    def announce(self) -> None:
        """Report a choice or a stop at once, because this node may not see its next check."""
        self._publish()
        own = self.reports.newest.get(self.context.id)
        if self._posted and own is not None and self.context.turns.is_open:
            self.reports.send(replace(own, role=self.context.server.role.value))

    def _publish(self) -> None:
        context, unable = self.context, ""
        configuration = context.server.configuration
        reached = [context.id, *filter(context.network.is_connected, configuration.ids)]
        if self._posted and self.serving.is_stopping:
            unable = "it is stopping"
        elif self._posted and not configuration.majority(reached):
            unable = "it is not connected to a majority"
        reason = self.reason() if isinstance(context.server.state, Leader) else ""
        self.reports.preference = Preference(
            context.settings.priority, self._chosen_term, unable, reason
        )

    def reason(self) -> str:
        """Return a sentence on why the voter with the highest priority does not lead, or ""."""
        leader = self.context.server.leader_id
        priority = self.reports.priority(leader) if leader else None
        if leader is None or priority is None or not (better := self._better_than(priority)):
            return ""
        id = better[0]
        if leader != self.context.id:
            report = self.reports.newest.get(leader)
            unexplained = f"{id} has a higher priority than the leader, {leader}."
            return (report.preference.reason if report else "") or unexplained
        wait_seconds = self._transfers[id].wait_seconds if id in self._transfers else FIRST_SECONDS
        cause = (
            self._voter_obstacle(id)
            or self._leader_obstacle()
            or f"it must first stay healthy for {wait_seconds:.0f} s"
        )
        return f"{id} has the highest priority, but does not lead: {cause}."
