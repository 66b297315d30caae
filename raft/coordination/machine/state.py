"""The coordination machine's state: a head, its tables, and the indexes derived from their rows.

No index depends on the order in which rows were added, so a restored state behaves like the
original. Anything that can number in the millions is made of objects that the garbage collector
does not track.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Container, Iterator
from typing import Any, Final, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from raft.coordination.machine import rows
from raft.coordination.machine.change_log import ChangeLog
from raft.coordination.machine.tables import RowTable, Undo, update_index
from raft.coordination.machine.topics import ChangedTopics
from raft.errors import CommandError
from raft.machines.overlaid import POUR_KEYS
from raft.machines.sorted_keys import Blocks

T = TypeVar("T")

LIMITS: Final = {
    "keys": (1_000_000, "keys"),
    "bytes": (512 << 20, "bytes of all keys, values, items and timers"),
    "value_bytes": (256 << 10, "bytes of one value"),
    "leases": (20_000, "open leases"),
    "owned": (4000, "keys and requests of one lease"),
    "places": (100_000, "requests for locks and items"),
    "waiting": (10_000, "requests that wait for one lock or queue"),
    "items": (1_000_000, "items of all queues, failed ones too"),
    "timers": (10_000, "timers"),
    "operations": (128, "conditions, or operations, of a transaction"),
    "transaction_bytes": (
        1 << 20,
        "bytes of a transaction's operations, or of the lists it compares",
    ),
    "history": (100_000, "revisions kept for watches"),
    "history_bytes": (64 << 20, "bytes of them"),
}
"""The default of each limit, and what it counts."""

MOST_CHANGES: Final = 2000
"""Once an entry has changed this many rows, further grants and deliveries wait for a tick."""

QUEUE_SHARDS: Final = 64
"""The number of dicts for queue counts. A single one would resize in the same step as the items."""
LONG_QUEUE_ITEMS: Final = 100
"""The status finds each queue with so many ready items, however many queues there are."""


class IndexEntry(Struct, frozen=True, order=True, gc=False):
    """An entry of an index. It compares as a tuple of its fields."""


class Due(IndexEntry, frozen=True):
    """An entry of the expiry index: the row `key` expires at the cluster time `at`.

    `kind` is "key", "lease" or "item". For an item, it is the delay or the delivery that ends.
    """

    at: float
    kind: str
    key: Any


class Owned(IndexEntry, frozen=True):
    """An entry of the index of what a lease owns, which is removed when the lease ends.

    `kind` is "key", "place" (a lock request) or "taker" (a request for a queue item), and `key` is
    the row's key in that table.
    """

    kind: str
    key: str


class Queued(IndexEntry, frozen=True):
    """An entry of the indexes of ready, delayed and failed items, which sort by queue and id."""

    queue: str
    id: int


class LockLine(Struct, gc=False):
    """The holders and the waiters of one lock.

    Attributes:
        holders: the rows of the holders, by key.
        tokens: the number of holders with each token.
        waiting: the sorted (revision, key) of the waiters.
    """

    size: int
    together: bool
    shares: int = 0
    holders: dict[str, rows.PlaceRow] = {}
    tokens: dict[int, int] = {}
    waiting: list[tuple[int, str]] = []


class QueueCounts(Struct, gc=False):
    """The number of one queue's items at each stage, and of the requests that wait for one."""

    ready: int = 0
    delayed: int = 0
    given: int = 0
    failed: int = 0
    waiting: int = 0


NO_QUEUE: Final = QueueCounts()


def _hold(line: LockLine, key: str, row: rows.PlaceRow, sign: int) -> None:
    line.shares += sign * row.share
    if sign > 0:
        line.holders[key] = row
    else:
        del line.holders[key]
    if count := line.tokens.pop(row.token, 0) + sign:
        line.tokens[row.token] = count


def _stand(waiting: list[tuple[int, str]], place: tuple[int, str], sign: int) -> None:
    if sign > 0:
        insort(waiting, place)
    else:
        del waiting[bisect_left(waiting, place)]


class Tables:
    """The whole state, with its indexes and the scratch data of the current command.

    Attributes:
        version: the active state machine version.
        is_held: whether a `Durable` class holds all deliveries and timers, after a restore.
        agenda: everything that expires by cluster time, in order of expiry.
        calendar: (date, name) of the timers.
        plannings: (date of its planning, name) of the timers that repeat.
        failing_timer_count: the timers that show an error, or whose expression matches no date.
        finished_dates: (date, key) of the runs of one-shot timers.
        ttls: (ttl, id) of the leases.
        owned: the keys and requests that each lease owns.
        idle_takers: (queue, revision, key) of the takers that wait.
        pending_locks: the locks whose grants were postponed to a tick, and possibly others.
        pending_queues: the same for the deliveries of queues.
        recent_sets: a flat list of the revision, key and value of each fast-path `set` that is not
            in the history yet.
        revision: the revision of the command that is being applied.
        time: the cluster time of that command.
        date: its date in whole seconds, or 0 before version 3.
        written: the keys that it has changed.
        stirred_locks: the locks for which that command may have enabled a grant.
        stirred_queues: the same for the deliveries of queues.
        compared_bytes: the size of the lists and dicts that its conditions have decoded.
        timer_date: the planned date, while a timer's operation runs.
        job_queues: the queues into which a `Durable` class has put a job.
    """

    recovery_gap = 0
    """The revisions that are left out after a restore if the date is behind the last one."""

    def __init__(self, version: int) -> None:
        self.version = version
        self.is_held = False
        self.head = rows.Head({name: default for name, (default, _) in LIMITS.items()})
        self.undo: Undo = []
        self.keys = RowTable(rows.KeyRow, self._index_key, self.undo)
        self.leases = RowTable(rows.LeaseRow, self._index_lease, self.undo)
        self.places = RowTable(rows.PlaceRow, self._index_place, self.undo)
        self.takers = RowTable(rows.TakerRow, self._index_taker, self.undo)
        self.items = RowTable(rows.ItemRow, self._index_item, self.undo)
        self.timers = RowTable(rows.TimerRow, self._index_timer, self.undo)
        self.finished = RowTable(rows.FinishedRow, self._index_finished, self.undo)
        self.notes = RowTable(rows.NoteRow, self._index_note, self.undo)
        self.history = ChangeLog()

        self.used = dict.fromkeys(("keys", "bytes", "leases", "places", "items", "timers"), 0)
        self.agenda: Blocks[Due] = Blocks()
        self.calendar: Blocks[tuple[float, str]] = Blocks()
        self.plannings: Blocks[tuple[float, str]] = Blocks()
        self.timer_names: Blocks[str] = Blocks()
        self.failing_timer_count = 0
        self.finished_dates: Blocks[tuple[float, str]] = Blocks()
        self.finished_count = 0
        self.ttls: Blocks[tuple[float, int]] = Blocks()
        self.lease_ids: Blocks[int] = Blocks()
        self.owned: dict[int, dict[Owned, None]] = {}
        self.locks: dict[str, LockLine] = {}
        self.lock_names: Blocks[str] = Blocks()
        self._queues: list[dict[str, QueueCounts]] = [{} for _ in range(QUEUE_SHARDS)]
        self.long_queues: set[str] = set()
        self.queue_names: Blocks[str] = Blocks()
        self.ready_items: Blocks[Queued] = Blocks()
        self.delayed_items: Blocks[Queued] = Blocks()
        self.failed_items: Blocks[Queued] = Blocks()
        self.idle_takers: Blocks[tuple[str, int, str]] = Blocks()
        self.pending_locks: Blocks[str] = Blocks()
        self.pending_queues: Blocks[str] = Blocks()
        self.topics = ChangedTopics()
        self.topics.age(0, self.head.limits)

        self.recent_sets: list[Any] = []
        self.revision = 0
        self.time = 0.0
        self.date = 0
        self.written: list[tuple[str, bytes | None]] = []
        self.stirred_locks: set[str] = set()
        self.stirred_queues: set[str] = set()
        self.compared_bytes = 0
        self.timer_date: float | None = None
        self.job_queues: Container[str] = ()

    @property
    def all(self) -> list[RowTable[Any, Any]]:
        """The tables, in the order of a snapshot. The history follows them."""
        first: list[RowTable[Any, Any]] = [self.keys, self.leases, self.places, self.takers]
        added: list[RowTable[Any, Any]] = [self.finished, self.notes]
        return [*first, self.items, self.timers, *added[: self.version - 1]]

    @property
    def is_spent(self) -> bool:
        """Whether the current entry has used up its budget of `MOST_CHANGES` changed rows.

        Further grants and deliveries then wait for a tick. Version 1 has no budget.
        """
        return len(self.undo) >= MOST_CHANGES and self.version > 1

    def draining(self) -> Iterator[None]:
        """Free a discarded state in steps, because freeing it at once would stall the node."""
        ordered = [each for each in vars(self).values() if isinstance(each, Blocks)]
        for part in (*(table.rows for table in self.all), self.history, *ordered):
            while part.drain(POUR_KEYS):
                yield
        indexes: list[dict[Any, Any]] = [*self._queues, self.locks, self.owned]
        for index in indexes:
            count = 10 if index is self.owned else POUR_KEYS
            while index:
                for _ in range(min(count, len(index))):
                    index.popitem()
                yield

    def atomically(self, change: Callable[..., T], *arguments: object) -> T:
        """Return `change(self, *arguments)`; undo its changes if it raises or exceeds a limit.

        The exception is raised again. An exceeded limit raises `CommandError` with the reason
        `full`.
        """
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
        """Refuse the command with the code `full` if `count` exceeds the limit named `limit`."""
        if count > self.head.limits[limit]:
            raise CommandError("full", limit)

    def counts_of(self, queue: str) -> QueueCounts:
        """Return the counts of a queue, which are all zero for an unknown one."""
        return self._queues[hash(queue) % QUEUE_SHARDS].get(queue, NO_QUEUE)

    def admit_first(self, line: LockLine) -> None:
        """Grant the lock to its first waiter. This bypasses `places.put`, to keep barriers fast."""
        _, key = line.waiting.pop(0)
        waiting = self.places[key]
        row = replace(waiting, token=self.revision, mark=self.revision)
        self.undo.append((self.places, key, waiting))
        self.places.rows.written[key] = row
        _hold(line, key, row, 1)
        self.topics.touch("place " + key)
        self.topics.touch("holders " + row.name)

    def _own(self, lease: int, thing: Owned, sign: int) -> None:
        owned = self.owned.setdefault(lease, {})
        if sign > 0:
            owned[thing] = None
            return
        del owned[thing]
        if not owned:
            del self.owned[lease]

    def _index_key(self, key: str, row: rows.KeyRow, sign: int) -> None:
        self.used["keys"] += sign
        self.used["bytes"] += sign * (len(key.encode()) + len(row.value))
        if row.lease:
            self._own(row.lease, Owned("key", key), sign)
        if row.due:
            update_index(self.agenda, Due(row.due, "key", key), sign)

    def _index_lease(self, id: int, row: rows.LeaseRow, sign: int) -> None:
        self.used["leases"] += sign
        update_index(self.agenda, Due(row.due, "lease", id), sign)
        update_index(self.ttls, (row.ttl, id), sign)
        update_index(self.lease_ids, id, sign)

    def _index_place(self, key: str, row: rows.PlaceRow, sign: int) -> None:
        self.used["places"] += sign
        self.used["bytes"] += sign * len(row.value)
        self._own(row.lease, Owned("place", key), sign)
        line = self.locks.get(row.name)
        if line is None:
            line = self.locks[row.name] = LockLine(row.size, row.together)
            self.lock_names.add(row.name)
        if row.token:
            _hold(line, key, row, sign)
            self.topics.touch("holders " + row.name)
        else:
            _stand(line.waiting, (row.asked, key), sign)
            self.topics.touch("place " + key)
        if line.waiting:
            self.stirred_locks.add(row.name)
        elif not line.holders:
            del self.locks[row.name]
            self.lock_names.discard(row.name)

    def _index_taker(self, key: str, row: rows.TakerRow, sign: int) -> None:
        self.used["places"] += sign
        self._own(row.lease, Owned("taker", key), sign)
        if not row.item:
            update_index(self.idle_takers, (row.queue, row.asked, key), sign)
            self.topics.touch("taker " + key)
            self._count(row.queue, "waiting", sign)

    def _index_item(self, id: int, row: rows.ItemRow, sign: int) -> None:
        self.used["items"] += sign
        self.used["bytes"] += sign * len(row.value)
        if row.due:
            update_index(self.agenda, Due(row.due, "item", id), sign)
            if row.stage == "delayed":
                update_index(self.delayed_items, Queued(row.queue, id), sign)
        else:
            items = self.ready_items if row.stage == "ready" else self.failed_items
            update_index(items, Queued(row.queue, id), sign)
        self._count(row.queue, row.stage, sign)

    def _index_note(self, _id: int, row: rows.NoteRow, sign: int) -> None:
        self.used["bytes"] += sign * (len(row.marks) + len(row.error.encode()))

    def _count(self, queue: str, what: str, sign: int) -> None:
        shard = self._queues[hash(queue) % QUEUE_SHARDS]
        counts = shard.get(queue)
        if counts is None:
            counts = shard[queue] = QueueCounts()
            self.queue_names.add(queue)
        setattr(counts, what, getattr(counts, what) + sign)
        if what == "ready" and counts.ready >= LONG_QUEUE_ITEMS - 1:
            (
                self.long_queues.add
                if counts.ready >= LONG_QUEUE_ITEMS
                else self.long_queues.discard
            )(queue)
        if counts.waiting:
            self.stirred_queues.add(queue)
        elif counts == NO_QUEUE:
            del shard[queue]
            self.queue_names.discard(queue)

    def _index_timer(self, name: str, row: rows.TimerRow, sign: int) -> None:
        self.used["timers"] += sign
        self.used["bytes"] += sign * len(row.operation)
        self.failing_timer_count += sign * row.is_failing
        update_index(self.timer_names, name, sign)
        update_index(self.calendar, (row.retry or row.planned, name), sign)
        if row.planned_on:
            update_index(self.plannings, (row.planned_on, name), sign)

    def _index_finished(self, key: str, row: rows.FinishedRow, sign: int) -> None:
        self.finished_count += sign
        update_index(self.finished_dates, (row.at, key), sign)
