"""Lets a joining node vote only once it has applied the log, with the same result [RULES M12].

The core sees only what a node has stored. One that runs other code stores the log too, and then
stops, so its vote would cost the cluster a failure or its majority.

The evidence is the newcomer's digest at or after the entry of the change. A newcomer that stops
sends its error in a last health report.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import Factory, define

from raft.core import events as ev
from raft.core import membership
from raft.core.roles import Leader
from raft.errors import NotAppended
from raft.node.context import NodeContext
from raft.node.integrity.divergence import DivergenceWatch
from raft.node.reports import BUSY_REPORT_SECONDS, NodeReport, Reports
from raft.node.upgrades.machine_versions import another_machine
from raft.transport.rejections import RejectionKind

_DIVERGED: Final = (
    "it got other results from the log than the cluster, so it runs another state machine or "
    "release, or one that is not deterministic; correct that, and let it join with an empty data "
    "directory"
)


@define
class _Applying:
    """A newcomer that has stored entry `index`, and has yet to apply it."""

    term: int
    index: int
    moved_at: float
    """When its reports last showed progress."""
    last_applied: int = 0


@define(eq=False)
class Newcomers:
    """On the leader, tells the core which of the joining voters are fit, and which are not."""

    context: NodeContext
    reports: Reports
    divergence: DivergenceWatch
    holds_state: Callable[[], bool]
    """Whether a command has been applied, so that another machine has another digest."""
    _applying: dict[str, _Applying] = Factory(dict)
    _unfit: set[str] = Factory(set)
    _checked_at: float = 0.0

    def update(self) -> None:
        """Check each newcomer of the change in progress, at the end of a turn."""
        context, server = self.context, self.context.server
        leader = server.state
        if not (isinstance(leader, Leader) and leader.catching_up):
            self._applying.clear()
            while self._unfit:
                # The report that ended this attempt to join must not end the next one.
                self.reports.newest.pop(self._unfit.pop(), None)
            return
        context.turns.request_checks_by(context.clock() + server.options.heartbeat_seconds)
        self._allow_for_slow_calls(leader)
        if not membership.may_change(server):
            return
        for id, catching_up in leader.catching_up.items():
            if reason := self._fault(id):
                self._unfit.add(id)
                context.turns.post(ev.Unfit(id, reason))
            elif not catching_up.is_fit:
                self._await_digest(id)

    def _allow_for_slow_calls(self, leader: Leader) -> None:
        """Stop the timeouts during a slow call of a newcomer, or of this leader."""
        context, now = self.context, self.context.clock()
        gap_seconds, self._checked_at = now - self._checked_at, now
        has_stalled = gap_seconds > context.server.options.election_timeout_seconds
        for id, catching_up in leader.catching_up.items():
            is_busy = self.reports.running_call(id) is not None
            if is_busy and now - catching_up.moved_at >= BUSY_REPORT_SECONDS:
                context.turns.post(ev.Busy(id))
            if (is_busy or has_stalled) and (applying := self._applying.get(id)):
                applying.moved_at = min(now, applying.moved_at + gap_seconds)

    def _fault(self, id: str) -> str:
        """Return why newcomer `id` will not apply the log, or ""."""
        report = self.reports.newest.get(id, NodeReport())
        handshake, own = self.reports.network.handshake_of(id), self.context.identity.machine
        refusal = self.reports.network.refusal_of(id)
        if refusal is not None and refusal.rejection.kind is RejectionKind.UNENCRYPTED:
            return refusal.rejection.text
        # A class without a name may get one in a new release, so its digest decides if it can.
        if (
            handshake
            and handshake.machine not in ("", own)
            and (own or self._is_without_commands())
        ):
            return another_machine(handshake.machine, own)
        if id in self.divergence.diverged:
            return _DIVERGED
        # A node that is connected again was restarted, perhaps with corrected code.
        if report.failure and not self.reports.network.is_connected(id):
            return f"it has stopped: {report.failure}"
        if self.context.settings.hold:
            return "the leader runs with --hold, so nothing can be applied; restart it without"
        engine = self.reports.network.identity.engine
        if handshake and handshake.engine != engine and report.condition.engine_paused:
            return (
                f"it has {handshake.engine}, and must not run the commands of {engine}; install "
                "that version, or stop the programs that write and run `raft snapshot` before the "
                "join, or set node.allow_other_sqlite"
            )
        if report.condition.machine_held:
            return "it runs with --hold and applies nothing; restart it without"
        return ""

    def _is_without_commands(self) -> bool:
        try:
            return not self.holds_state()
        except NotAppended:
            # An entry cannot be read at the moment, which must not stop the leader.
            return False

    def _await_digest(self, id: str) -> None:
        context, server = self.context, self.context.server
        applied, index = context.replica.last_applied, server.log.configuration_index
        if min(applied, server.match_index(id)) < index:
            return
        applying = self._applying.get(id)
        if applying is None or (applying.term, applying.index) != (server.current_term, index):
            applying = self._applying[id] = _Applying(server.current_term, index, context.clock())
            self.divergence.ask(applied)
        self._follow_reports(id, applying)
        # Under load it can pass the entry, and stay further behind than this node keeps digests.
        is_too_far_behind = index <= applying.last_applied < context.replica.rolling.oldest
        if is_too_far_behind or self.divergence.has_applied(id, index):
            context.turns.post(ev.Fit(id))
        elif context.clock() - applying.moved_at >= (
            seconds := server.options.join_timeout_seconds
        ):
            reason = (
                "it has stored the log, but has not applied it with the cluster's results within "
                f"{seconds:g} s; its own log says why"
            )
            context.turns.post(ev.Unfit(id, reason))

    def _follow_reports(self, id: str, applying: _Applying) -> None:
        """Record the newcomer's progress towards the entry, and compare where it is beyond that."""
        report = self.reports.newest.get(id, NodeReport())
        before, applied = applying.last_applied, report.last_applied or 0
        applying.last_applied = applied
        # The restore of a large snapshot is a backlog that does not change `last_applied`.
        is_working = applied > before or (report.has_backlog and self.reports.is_near(id))
        if is_working and before < applying.index:
            applying.moved_at = self.context.clock()
        if applied > before and applied >= applying.index:
            # The periodic comparisons are of the leader's newest entries, which it may never reach.
            self.divergence.ask(applied)
