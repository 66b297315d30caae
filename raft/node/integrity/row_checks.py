"""Compares a checksum of all rows between the nodes of a SQLite database.

The digest covers only results, and a statement can store different bytes on one node and still
return the same result. So the leader appends an entry that requests a checksum, once an hour and
after a node has started. At that entry, each node opens a read transaction, computes the checksum
in a thread, and sends it in its health reports.

A node whose checksum differs from the majority's has diverged, provided that a node of that
majority runs the same SQLite version [RULES V6]. Nodes with different versions may get different
rows from equal files, for example because SQLite computes the default of an added column each time
that it reads an older row.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final

from attrs import define
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.core.outputs import Role
from raft.formats.records import Kind
from raft.node.context import NodeContext
from raft.node.integrity.divergence import DivergenceFound, DivergenceWatch, UnresolvedDivergence
from raft.node.reports import Reports, RowsReport
from raft.node.requests.answers import nobody
from raft.node.requests.batches import Batch
from raft.node.requests.pending import PendingRequests
from raft.replica.checksums import (
    MARKER,
    ChecksumAbandoned,
    IChecksummedStateMachine,
    IChecksumView,
)

_log = Logger()

PERIOD_SECONDS: Final = 3600.0
RETRY_SECONDS: Final = 5.0
"""The initial interval between markers. It doubles while some node lacks the latest checksum."""

_NO_MAJORITY: Final = (
    "No side is a majority of the voters yet. Compare their data, take a backup of the right "
    "node, and restore it; `raft status` shows the commands"
)
_MIXED: Final = (
    "Their versions of SQLite differ, and may read the same file differently. Remove no node, and "
    "finish the upgrade of SQLite"
)


@define(eq=False)
class RowChecks:
    """Computes a node's row checksums, and compares them with those of the other members.

    Attributes:
        own: this node's latest checksum.
        agreed_index: the last entry at which a majority had this node's checksum.
        unresolved: the current divergence in which no side is known to be right, or None.
    """

    context: NodeContext
    pending: PendingRequests
    in_thread: Callable[..., Deferred[object]]
    machine: IChecksummedStateMachine
    reports: Reports
    divergence: DivergenceWatch
    own: RowsReport = RowsReport()
    agreed_index: int = 0
    unresolved: UnresolvedDivergence | None = None
    _view: IChecksumView | None = None
    """The view whose checksum is being computed. The result of any other view is ignored."""
    _marked_at: float = float("-inf")
    _retry_seconds: float = RETRY_SECONDS
    _confirmed_index: int = 0
    """The last entry at which this node's checksum was confirmed, even if its state was copied."""

    @property
    def is_copied(self) -> bool:
        """Whether the rows are from another node's snapshot, and no checksum has confirmed them."""
        return self.context.replica.copied_index > self._confirmed_index

    def marked(self) -> None:
        """Start computing a checksum of the rows, because the entry just applied requests one.

        A computation that is still running is aborted.
        """
        context, index = self.context, self.context.replica.last_applied
        self._marked_at = context.clock()
        self.stop()
        try:
            self._view = view = context.calls.run("query", self.machine.checksum_view)
        except Exception:
            self._computed(Failure(), None, index)
            return
        if view is not None:
            self.in_thread(view.checksum).addBoth(self._computed, view, index)

    def _computed(self, result: object, view: IChecksumView | None, index: int) -> None:
        if view is not self._view:
            return
        self.stop()
        if isinstance(result, int):
            self.own = RowsReport(index, result, self.is_copied)
        elif isinstance(result, Failure) and not result.check(ChecksumAbandoned):
            if self.context.replica.damage.stops_at(result.value):
                return
            _log.error(
                "The rows cannot be read for their checksum, so this node's SQLite database is "
                "not compared with the others this time: {error}",
                error=result.value,
            )

    def stop(self) -> None:
        """Abort the checksum that is being computed."""
        view, self._view = self._view, None
        if view is not None:
            view.close()

    def report(self) -> RowsReport:
        """Return this node's latest row checksum, in the form that its health report carries."""
        own = self.own
        is_computing = self._view is not None
        return RowsReport(own.index, own.checksum, own.is_copied, is_computing, self.machine.engine)

    def check(self, now: float) -> None:
        """Compare the checksums, and on the leader request new ones. Call it once per second.

        A member whose checksum differs from the majority's is recorded as diverged. If that member
        is this node, it stops serving.
        """
        self._follow_restore()
        found = {
            id: report.rows
            for id, report in self.reports.newest.items()
            if report.rows and self.reports.is_of_member(id) and id not in self.divergence.diverged
        }
        found[self.context.id] = self.report()
        if self.own.index:
            self._compare({id: each for id, each in found.items() if each.index == self.own.index})
        if self.context.server.role is Role.LEADER and self.context.turns.is_open:
            self._ask([each for id, each in found.items() if self.reports.is_near(id)], now)

    def _follow_restore(self) -> None:
        """Forget a checksum of rows that a backup has replaced, and ask for new ones."""
        if 0 < self.own.index < self.context.replica.revived_index:
            self.own, self.unresolved = RowsReport(), None
            self._marked_at, self._retry_seconds = float("-inf"), RETRY_SECONDS

    def _ask(self, found: list[RowsReport], now: float) -> None:
        is_complete = len({each.index for each in found}) == 1 and found[0].index > 0
        if is_complete:
            self._retry_seconds = RETRY_SECONDS
        if len(found) < 2 or any(each.is_computing for each in found):
            return
        if now >= self._marked_at + (PERIOD_SECONDS if is_complete else self._retry_seconds):
            self._marked_at, self._retry_seconds = now, min(2 * self._retry_seconds, PERIOD_SECONDS)
            deadline = now + self.context.settings.timeout_seconds
            self.pending.write(Batch([MARKER], deadline, nobody, Kind.KEEP_ALIVE))

    def _compare(self, found: dict[str, RowsReport]) -> None:
        configuration, index, own = self.context.server.configuration, self.own.index, self.own
        sides: dict[int, list[str]] = defaultdict(list)
        for id, each in sorted(found.items()):
            sides[each.checksum].append(id)
        # A node that got its rows from another node's snapshot is not independent evidence.
        independent = {
            at: [id for id in ids if not found[id].is_copied] for at, ids in sides.items()
        }
        right = next((at for at in sides if configuration.majority(independent[at])), None)
        engines = {each.engine for each in found.values() if each.checksum == right}
        wrong = {id for id, it in found.items() if it.checksum != right and it.engine in engines}
        if right is not None and self.context.id in wrong:
            _log.critical(
                "The rows of this node differ from those of a majority, so its SQLite database "
                "has diverged and the node stops serving"
            )
            majority = tuple(sides[right])
            self.divergence.stop_serving(
                DivergenceFound(index, False, index, own.checksum, right, majority)
            )
            return
        for id in wrong:
            self.divergence.accuse(id, index, is_exact=False)
        if own.checksum == right or configuration.voters <= set(sides[own.checksum]):
            self._confirmed_index = index
        left = (tuple(id for id in ids if id not in wrong) for ids in sides.values())
        if len(undecided := tuple(filter(None, left))) > 1:
            self._record_unresolved(
                UnresolvedDivergence(index, undecided),
                len({it.engine for it in found.values()}) > 1,
            )
        elif configuration.majority(sides[own.checksum]):
            self.agreed_index, self.unresolved = index, None

    def _record_unresolved(self, unresolved: UnresolvedDivergence, is_mixed: bool) -> None:
        if self.unresolved is None or self.unresolved.sides != unresolved.sides:
            _log.critical(
                "The SQLite rows of the nodes differ at entry {index}: {sides}. {advice}",
                index=unresolved.index,
                sides=" | ".join(", ".join(side) for side in unresolved.sides),
                advice=_MIXED if is_mixed else _NO_MAJORITY,
            )
        self.unresolved = unresolved
