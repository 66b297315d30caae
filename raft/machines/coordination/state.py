"""The machine's state: a head and its tables, and the indexes that follow from their rows.

No index depends on the order in which rows came, so a restored state behaves as the original.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any, Final, TypeVar

from attrs import Factory, define

from raft.errors import CommandError
from raft.machines.coordination import rows
from raft.machines.coordination.tables import InOrder, NumberedRows, RowTable, Undo, in_order, note
from raft.machines.coordination.topics import ChangedTopics

T = TypeVar("T")

LIMITS: Final = {
    "keys": (1_000_000, "keys"),
    "bytes": (512 << 20, "bytes of all keys, values, items and timers"),
    "value_bytes": (256 << 10, "bytes of one value"),
    "leases": (20_000, "open leases"),
    "owned": (4000, "keys and places of one lease"),
    "places": (100_000, "requests for locks and items"),
    "waiting": (10_000, "places that wait for one lock or queue"),
    "items": (1_000_000, "items of all queues, failed ones too"),
    "timers": (10_000, "timers"),
    "operations": (128, "conditions, or operations, of a transaction"),
    "transaction_bytes": (1 << 20, "bytes of a transaction's operations"),
    "history": (100_000, "revisions kept for watches"),
    "history_bytes": (64 << 20, "bytes of them"),
}
"""The default of each limit, and what it counts."""


@define(eq=False)
class LockLine:
    """The places of one name: the keys of those that hold, and (revision, key) of the others."""

    size: int
    together: bool
    shares: int = 0
    holders: set[str] = Factory(set)
    waiting: list[tuple[int, str]] = Factory(list)


@define(eq=False)
class QueueLine:
    """The items of one queue, and (revision, key) of the takers that wait."""

    ready: InOrder[int] = Factory(in_order)
    failed: InOrder[int] = Factory(in_order)
    stages: Counter[str] = Factory(Counter)
    waiting: list[tuple[int, str]] = Factory(list)


def _stand(waiting: list[tuple[int, str]], place: tuple[int, str], sign: int) -> None:
    if sign > 0:
        insort(waiting, place)
    else:
        del waiting[bisect_left(waiting, place)]


class Tables:
    """The whole state.

    Attributes:
        version: of the machine, which is in force.
        agenda: (due, kind, key) of all that ends by cluster time.
        calendar: (date, name) of the timers.
        plannings: (date of its planning, name) of the timers that repeat.
        finished_dates: (date, key) of the runs of single timers.
        ttls: (ttl, id) of the leases.
        owned: (kind, key) of all that belongs to each lease.
        revision: of the command that is being applied.
        time: of that command.
        written: the keys that it has changed.
        stirred_locks: the names at which it may have made a grant possible.
        stirred_queues: the same for items.
        timer_date: the planned date, while a timer's operation runs.
    """

    def __init__(self, version: int) -> None:
        self.version = version
        self.head = rows.Head({name: default for name, (default, _) in LIMITS.items()})
        self.undo: Undo = []
        self.keys = RowTable(rows.KeyRow, self._index_key, self.undo)
        self.leases = RowTable(rows.LeaseRow, self._index_lease, self.undo)
        self.places = RowTable(rows.PlaceRow, self._index_place, self.undo)
        self.takers = RowTable(rows.TakerRow, self._index_taker, self.undo)
        self.items = RowTable(rows.ItemRow, self._index_item, self.undo)
        self.timers = RowTable(rows.TimerRow, self._index_timer, self.undo)
        self.history = RowTable(rows.ChangeRow, self._index_change, self.undo, NumberedRows)
        self.finished = RowTable(rows.FinishedRow, self._index_finished, self.undo)

        self.used = dict.fromkeys(("keys", "bytes", "leases", "places", "items", "timers"), 0)
        self.history_bytes = 0
        self.agenda: InOrder[tuple[float, str, Any]] = in_order()
        self.calendar: InOrder[tuple[float, str]] = in_order()
        self.plannings: InOrder[tuple[float, str]] = in_order()
        self.finished_dates: InOrder[tuple[float, str]] = in_order()
        self.ttls: InOrder[tuple[float, int]] = in_order()
        self.owned: defaultdict[int, set[tuple[str, str]]] = defaultdict(set)
        self.locks: dict[str, LockLine] = {}
        self.queues: defaultdict[str, QueueLine] = defaultdict(QueueLine)
        self.topics = ChangedTopics()

        self.revision = 0
        self.time = 0.0
        self.written: list[tuple[str, bytes | None]] = []
        self.stirred_locks: set[str] = set()
        self.stirred_queues: set[str] = set()
        self.timer_date: float | None = None

    @property
    def all(self) -> list[RowTable[Any, Any]]:
        """The tables, in the order of a snapshot."""
        first: list[RowTable[Any, Any]] = [self.keys, self.leases, self.places, self.takers]
        added: list[RowTable[Any, Any]] = [self.finished] if self.version > 1 else []
        return [*first, self.items, self.timers, *added, self.history]

    def atomically(self, change: Callable[..., T], *arguments: object) -> T:
        """Call `change`; take all of it back if it raises, or grows beyond a limit."""
        undone, written, last_item = len(self.undo), len(self.written), self.head.last_item
        before = self.used.copy()
        try:
            result = change(self, *arguments)
            for name, count in self.used.items():
                if count > before[name]:
                    self.bound(name, count)
        except Exception:
            while len(self.undo) > undone:
                table, key, row = self.undo.pop()
                table.exchange(key, row)
            del self.written[written:]
            self.head.last_item = last_item
            raise
        return result

    def bound(self, limit: str, count: int) -> None:
        """Refuse the command if `count` is beyond a limit."""
        if count > self.head.limits[limit]:
            raise CommandError("full", limit)

    def _own(self, lease: int, thing: tuple[str, str], sign: int) -> None:
        note(self.owned[lease], thing, sign)
        if not self.owned[lease]:
            del self.owned[lease]

    def _index_key(self, key: str, row: rows.KeyRow, sign: int) -> None:
        self.used["keys"] += sign
        self.used["bytes"] += sign * (len(key.encode()) + len(row.value))
        if row.lease:
            self._own(row.lease, ("key", key), sign)
        if row.due:
            note(self.agenda, (row.due, "key", key), sign)

    def _index_lease(self, id: int, row: rows.LeaseRow, sign: int) -> None:
        self.used["leases"] += sign
        note(self.agenda, (row.due, "lease", id), sign)
        note(self.ttls, (row.ttl, id), sign)

    def _index_place(self, key: str, row: rows.PlaceRow, sign: int) -> None:
        self.used["places"] += sign
        self.used["bytes"] += sign * len(row.value)
        self._own(row.lease, ("place", key), sign)
        line = self.locks.get(row.name)
        if line is None:
            line = self.locks[row.name] = LockLine(row.size, row.together)
        if row.token:
            line.shares += sign * row.share
            note(line.holders, key, sign)
            self.topics.touch("holders " + row.name)
        else:
            _stand(line.waiting, (row.asked, key), sign)
            self.topics.touch("place " + key)
        if line.waiting:
            self.stirred_locks.add(row.name)
        elif not line.holders:
            del self.locks[row.name]

    def _index_taker(self, key: str, row: rows.TakerRow, sign: int) -> None:
        self.used["places"] += sign
        self._own(row.lease, ("taker", key), sign)
        if not row.item:
            _stand(self.queues[row.queue].waiting, (row.asked, key), sign)
            self.topics.touch("taker " + key)
            self._stir_queue(row.queue)

    def _index_item(self, id: int, row: rows.ItemRow, sign: int) -> None:
        self.used["items"] += sign
        self.used["bytes"] += sign * len(row.value)
        line = self.queues[row.queue]
        line.stages[row.stage] += sign
        if row.due:
            note(self.agenda, (row.due, "item", id), sign)
        else:
            note(line.ready if row.stage == "ready" else line.failed, id, sign)
        self._stir_queue(row.queue)

    def _stir_queue(self, queue: str) -> None:
        line = self.queues[queue]
        if line.waiting:
            self.stirred_queues.add(queue)
        elif not line.stages.total():
            del self.queues[queue]

    def _index_timer(self, name: str, row: rows.TimerRow, sign: int) -> None:
        self.used["timers"] += sign
        self.used["bytes"] += sign * len(row.operation)
        note(self.calendar, (row.retry or row.planned, name), sign)
        if row.planned_on:
            note(self.plannings, (row.planned_on, name), sign)

    def _index_finished(self, key: str, row: rows.FinishedRow, sign: int) -> None:
        note(self.finished_dates, (row.at, key), sign)

    def _index_change(self, number: int, row: rows.ChangeRow, sign: int) -> None:
        self.history_bytes += sign * row.size_bytes
