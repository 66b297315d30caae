"""Compares snapshots between nodes, if the state machine sets `compare_snapshots` [RULES V10].

The digest covers only results, so states can differ unnoticed. After a member has started, and once
all running members have the same code, the leader appends a *marker*: an entry at which each node
takes a snapshot and reports its checksum.

Nodes compare only the source of the state machine's own modules, so they can seem to have the same
code in the middle of a deploy. A difference is therefore reported only if two comparisons in a row
show it, with no restart between them. Unlike in V1, no node stops: each node has replayed a
different part of its log with the changed code, so the majority may be wrong too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Coroutine
from typing import Any, Final

from attrs import Factory, define, field
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft.core.outputs import Role
from raft.formats.records import Kind
from raft.node.context import NodeContext
from raft.node.reports import Reports, StateReport
from raft.node.requests.answers import nobody
from raft.node.requests.batches import Batch
from raft.node.requests.pending import PendingRequests
from raft.replica.checksums import MARKER

_log = Logger()

RETRY_SECONDS: Final = 4.0
"""The first pause between two comparisons. It doubles until a member starts."""
LONGEST_SECONDS: Final = 3600.0

Sides = tuple[tuple[str, ...], ...]


@define(eq=False)
class StateChecks:
    """Computes a node's checksum, and compares it with those of the other members.

    Attributes:
        checksum: takes a snapshot and returns its checksum; it is `Snapshots.checksum`.
        own: what this node reports.
        sides: the members, grouped by their checksum, once two comparisons in a row have differed.
    """

    context: NodeContext
    pending: PendingRequests
    checksum: Callable[[], Coroutine[Any, Any, int | None]]
    reports: Reports
    own: StateReport = StateReport(is_due=True)
    sides: Sides = ()
    _is_unchecked: bool = True
    """Whether this node's state has yet to be compared since its start."""
    _log_end: tuple[int, int] = field(init=False)
    """The term and index of the last entry at the start. Markers up to there are ignored."""
    _differences: int = 0
    """How many comparisons in a row have differed. A member's start or a new state resets it."""
    _started: set[str] = Factory(set)
    _compared_index: int = 0
    _replaced_index: int = 0
    _busy_at: float = float("-inf")
    _pause_seconds: float = 0.0

    def __attrs_post_init__(self) -> None:
        """Note which markers are only replayed."""
        self._log_end = self.context.server.log.last_term, self.context.server.log.last_index

    def marked(self) -> None:
        """Begin to read a snapshot, because the entry just applied requests a checksum."""
        replica = self.context.replica
        term, index = replica.last_applied_term, replica.last_applied
        is_old = (term, index) <= self._log_end or term != self.context.server.current_term
        if not (is_old or self.own.is_computing):
            self._publish(StateReport(index, None, True, self.own.is_due))
            Deferred.fromCoroutine(self.checksum()).addCallback(self._computed)

    def _computed(self, checksum: int | None) -> None:
        self._busy_at = self.context.clock()
        self._publish(replace(self.own, checksum=checksum, is_computing=False))

    def _publish(self, own: StateReport) -> None:
        has_changed, self.own = own != self.own, own
        if has_changed and (report := self.reports.newest.get(self.context.id)) is not None:
            self.reports.newest[self.context.id] = replace(report, state=own)
            self.reports.repeat()

    def check(self, now: float) -> None:
        """Compare the checksums, and on the leader request new ones. Call it after each report."""
        self._follow_replacement()
        if self.sides and not _spans(self.sides, set(self.context.server.configuration.ids)):
            self.sides, self._differences = (), 0
        found, index = self._found(), self.own.index
        # A node that wants a marker and has reached none has just started, perhaps with other code.
        started = {id for id, each in found.items() if each.is_due and not each.index}
        if started - self._started:
            self._differences, self._pause_seconds = 0, 0.0
        self._started = started
        is_complete = all(it.index == index and it.checksum is not None for it in found.values())
        if len(found) > 1 and is_complete and index > self._compared_index:
            self._compare(found)
        self._publish(replace(self.own, is_due=self._is_unchecked or self._differences == 1))
        if len(found) > 1 and self.context.server.role is Role.LEADER:
            self._ask([*(found | {self.context.id: self.own}).values()], now)

    def _follow_replacement(self) -> None:
        """Forget what is known of a state that a backup or the leader's snapshot has replaced."""
        replica = self.context.replica
        if (index := max(replica.revived_index, replica.copied_index)) > self._replaced_index:
            self._is_unchecked |= bool(self.sides) and index == replica.copied_index
            self._replaced_index, self._compared_index = index, max(index, self._compared_index)
            self.sides, self._differences = (), 0

    def _found(self) -> dict[str, StateReport]:
        """Return the reports of the members that are up, or nothing during a deploy."""
        reports, found = self.reports, {self.context.id: self.own}
        for id, each in reports.newest.items():
            if id not in found and reports.is_of_member(id) and reports.is_near(id):
                if each.state is None or each.condition.application_release != reports.release:
                    return {}
                found[id] = each.state
        return found

    def _ask(self, found: list[StateReport], now: float) -> None:
        if any(each.is_computing for each in found):
            self._busy_at = now
            return
        # Later commands may make the states equal again.
        may_end = bool(self.sides) and self.context.replica.last_applied > self.own.index
        is_due = may_end or any(each.is_due for each in found)
        if is_due and now >= self._busy_at + self._pause_seconds and self.context.turns.is_open:
            self._busy_at = now
            self._pause_seconds = min(max(2 * self._pause_seconds, RETRY_SECONDS), LONGEST_SECONDS)
            deadline = now + self.context.settings.timeout_seconds
            self.pending.write(Batch([MARKER], deadline, nobody, Kind.KEEP_ALIVE))

    def _compare(self, found: dict[str, StateReport]) -> None:
        self._compared_index, self._is_unchecked = self.own.index, False
        groups: dict[int | None, list[str]] = defaultdict(list)
        for id, each in sorted(found.items()):
            groups[each.checksum].append(id)
        sides = tuple(map(tuple, groups.values()))
        self._differences = self._differences + 1 if len(sides) > 1 else 0
        if len(sides) == 1:
            # That one side agrees with itself says nothing while the other is down.
            if _spans(self.sides, set(found)):
                self.sides = ()
                _log.info("The snapshots of the nodes agree again")
        elif self._differences > 1 and self.sides != sides:
            self.sides = sides
            _log.warn(
                "The snapshots of the nodes differ at entry {index}: {sides}. If a deploy is in "
                "progress, finish it. Otherwise a command was changed without a new version, or "
                "equal states do not give equal bytes, although the class declares "
                "`compare_snapshots`. All nodes keep running; `raft status` shows the remedy",
                index=self.own.index,
                sides=" | ".join(", ".join(side) for side in sides),
            )


def _spans(sides: Sides, ids: set[str]) -> bool:
    """Return whether `ids` has members of more than one side."""
    return sum(not ids.isdisjoint(side) for side in sides) > 1
