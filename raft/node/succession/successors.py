"""Ranks the voters as targets of a leadership transfer, by their health reports.

A *good successor* meets all these conditions, of which the first is the most important:

1. It has no fault that would keep it from serving clients; see `Outages.can_lead`.
2. It is not stopping, and is connected to every voter that the leader reaches.
3. It answers the leader, and has caught up with the log.
4. With a `Durable` class, it runs no migration, and has not failed to build an index of a table.
5. It runs the same release of the application as most voters, or as the leader if no release has a
   majority. A newer release is accepted too if the old one is left only on voters of priority 0.
6. Its clock agrees with those of most voters.
7. It is ready, and not slow.

A leader that can serve transfers only to a good successor. A leader that is stopping or cannot
serve takes the best voter that there is. No vote depends on this ranking, so a cluster without a
good successor still elects a leader.
"""

# The format of the health reports forces the names of some fields of a `Durable` class here.

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from attrs import define

from raft.core.roles import Leader
from raft.node.context import NodeContext
from raft.node.health.outages import Outages
from raft.node.reports import STOPPING, NodeReport, Reports
from raft.node.upgrades.policy import UpgradePolicy

PROMPT_HEARTBEATS: Final = 2
"""A follower that has answered within so many heartbeats can take over without a delay."""
WRONG_CLOCK: Final = "its clock differs from the others' by more than an hour"
OTHER_RELEASE: Final = "it runs another release of the application than most voters"
_UNREACHABLE: Final = "it is unreachable"


class Obstacles(NamedTuple):
    """Why a voter is not a good successor, gravest first. Each field is a message's text, or ""."""

    fault: str = ""
    unable: str = ""
    lag: str = ""
    unreported: str = ""
    index_fault: str = ""
    release: str = ""
    clock: str = ""
    migration: str = ""
    slowness: str = ""

    @property
    def gravest(self) -> str:
        """The first reason, or "" for a good successor."""
        return next(filter(None, self), "")


@define(eq=False)
class Successors:
    """Assesses the voters as leaders. Only on the leader does it know how far their logs lag."""

    context: NodeContext
    reports: Reports
    outages: Outages
    upgrades: UpgradePolicy

    def obstacles(self, id: str) -> Obstacles:
        """Return why voter `id`, which may be this node, should not take over now."""
        report, fault = self.reports.newest.get(id), ""
        if not self.reports.is_near(id):
            fault = _UNREACHABLE
        elif not self.outages.can_lead(id):
            fault = (report and report.fault) or "it cannot get or store the leader's entries"
        if report is None:
            return Obstacles(fault, unreported="it has not reported its health")
        condition = report.condition
        is_migrating = condition.migration in ("rehearsing", "running")
        # No node is fit while there is no leader, so a follower could not order an election by it.
        is_unfit = not report.is_fit and isinstance(self.context.server.state, Leader)
        is_off = self.reports.clocks.is_off(id)
        return Obstacles(
            fault=fault,
            unable=report.preference.unable,
            lag=self._lag(id, report),
            index_fault=condition.index_fault,
            release=self._other_release(id, report),
            clock=WRONG_CLOCK if is_off else "",
            migration=f"it is {condition.migration} a migration" if is_migrating else "",
            slowness="it is slow or not ready" if is_unfit or condition.slow else "",
        )

    def _lag(self, id: str, report: NodeReport) -> str:
        leader, is_behind = self.context.server.state, report.has_backlog
        if isinstance(leader, Leader) and id in leader.progress:
            timeout = self.context.settings.options.election_timeout_seconds
            if self._silent_seconds(id) > timeout:
                return _UNREACHABLE
            is_behind |= leader.progress[id].match_index < leader.first_index
            is_behind |= self.reports.lag_seconds(id) > timeout
        return "it is catching up" if is_behind else ""

    def _silent_seconds(self, id: str) -> float:
        server = self.context.server
        progress = server.state.progress.get(id) if isinstance(server.state, Leader) else None
        return 0.0 if progress is None else server.now - progress.heard_at

    def _other_release(self, id: str, report: NodeReport) -> str:
        # Until the switch, a leader with the new code may have to give the leadership back.
        leads = isinstance(self.context.server.state, Leader)
        if leads and self.upgrades.runs_other_code(id) and not self.upgrades.runs_active_schema(id):
            return "it runs other code than the leader, and the upgrade is not complete"
        # Which of two releases is the newer is not known. The leader's alone does not decide,
        # because a rolling deploy leaves the leadership with the host that it has missed.
        led, own = self.reports.last_led or NodeReport(), report.condition.application_release
        leaders = self.reports.release if leads else led.condition.application_release
        common = self.majority_release()
        if not (common or leaders) or own == (common or leaders):
            return ""
        if leads and common in (None, leaders) and self._is_ahead_of_small_hosts(id):
            return ""
        if common:
            return OTHER_RELEASE
        return "it runs another release of the application than the leader"

    def _is_ahead_of_small_hosts(self, id: str) -> bool:
        """Return whether `id` has the new release, and only voters of priority 0 have the old one.

        The leader, which has the old release, should then transfer to `id`. That `id` ran the
        leader's release earlier shows that a deploy has reached it, and has not missed it. The old
        release must not have a majority, or `id` would have to give the leadership back.
        """
        voters, reports = self.context.server.configuration.voters, self.reports
        if id not in reports.shared_release or not reports.priority(id):
            return False
        holders = [
            each
            for each, report in reports.newest.items()
            if each in voters and reports.is_near(each) and report.preference.unable != STOPPING
            if report.condition.application_release == reports.release
        ]
        return 2 * len(holders) <= len(voters) and not any(map(reports.priority, holders))

    def majority_release(self) -> str | None:
        """Return the release that a majority of the voters is running, if there is one."""
        voters, reports = self.context.server.configuration.voters, self.reports
        running = filter(reports.is_near, voters & reports.newest.keys())
        counts = Counter(reports.newest[id].condition.application_release for id in running)
        return next((each for each, count in counts.items() if 2 * count > len(voters)), None)

    def best(self, ids: Sequence[str]) -> str | None:
        """Return the best successor among the voters `ids`, and of equal ones the first."""
        able = list(filter(self.outages.can_lead, ids)) or list(ids)
        able = self.context.extension.preferred_successors(able)
        return min(self.reports.ahead_of_backlogs(able) or able, key=self._rank, default=None)

    def _rank(self, id: str) -> tuple[object, ...]:
        """Order by obstacles, then by priority, promptness, and the time since the start.

        Clients may not yet resolve the name of a node that has just been restarted.
        """
        reports, heartbeat = self.reports, self.context.settings.options.heartbeat_seconds
        late_seconds = max(self._silent_seconds(id), reports.lag_seconds(id))
        return (
            *map(bool, self.obstacles(id)),
            -(reports.priority(id) or 0),
            id in reports.newest and late_seconds > PROMPT_HEARTBEATS * heartbeat,
            -reports.running_seconds(id),
        )

    def for_handover(self) -> str | None:
        """Return the best of the voters to which this leader is connected, or None."""
        server = self.context.server
        if not isinstance(leader := server.state, Leader):
            return None
        voters = server.configuration.voters & leader.progress.keys()
        known = {id: leader.progress[id] for id in voters if self.context.network.is_connected(id)}
        return self.best(
            sorted(known, key=lambda id: (known[id].match_index, known[id].heard_at, id))[::-1]
        )
