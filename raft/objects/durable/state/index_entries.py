"""The entries of the indexes of one copy of a table.

An *entry* is an encoded value, the encoded key of its row, and the length of that key. No encoded
value is the beginning of another, so entries are ordered by value and then by key.

An index is built by a merge sort, which is several times as fast as inserting each entry. The rows
give sorted *runs* of entries, and those are merged into leaves at the end. Both happen in steps.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import copy
from heapq import heappop, heappush
from itertools import accumulate, chain, filterfalse
from typing import Final

from raft.objects.table import MISSING, SortedRows

LEAF_ENTRIES: Final = 64
RUN_ENTRIES: Final = 4096
"""Sorting so many entries takes a millisecond or two."""
PIECE_ENTRIES: Final = 32
MERGED_PIECES: Final = 32
"""One step of the merge takes so many pieces, each from the run whose next entry is the lowest."""
LENGTH_BYTES: Final = 3
ENTRY_OVERHEAD_BYTES: Final = 75
"""The memory that an entry needs besides its own bytes."""
AFTER_KEYS: Final = b"\xff"
"""It is above all encoded keys and values."""
UNKNOWN: Final = AFTER_KEYS
"""The value of a row of which the function needs a part that this release cannot read."""

RowEntries = tuple[bytes, ...] | None
"""The sorted entries of one row, or None if the index's function fails for it."""


def ending_for(key: bytes) -> bytes:
    """Return what follows the value in each entry of a row."""
    return key + len(key).to_bytes(LENGTH_BYTES)


def split(entry: bytes) -> tuple[bytes, bytes]:
    """Return the value and the key in an entry."""
    at = -LENGTH_BYTES - int.from_bytes(entry[-LENGTH_BYTES:])
    return entry[:at], entry[at:-LENGTH_BYTES]


class SortedEntries:
    """A sorted set of bytes. Its leaves are tuples, which copies and loops can share."""

    def __init__(self) -> None:
        self._leaves: list[tuple[bytes, ...]] = [()]
        self._sizes = [0]
        self._bounds: list[bytes] = []
        """The lower bound of each leaf except the first."""

    def fork(self) -> SortedEntries:
        """Return an independent copy."""
        other = SortedEntries()
        other._leaves = self._leaves[:]
        other._sizes = self._sizes[:]
        other._bounds = self._bounds[:]
        return other

    def _place(self, entry: bytes) -> tuple[int, int]:
        number = bisect_right(self._bounds, entry)
        return number, bisect_left(self._leaves[number], entry)

    def add(self, entry: bytes) -> None:
        """Add an entry that is absent."""
        number, at = self._place(entry)
        leaf = list(self._leaves[number])
        leaf.insert(at, entry)
        if len(leaf) > LEAF_ENTRIES:
            half = len(leaf) // 2
            self._leaves.insert(number + 1, tuple(leaf[half:]))
            self._sizes.insert(number + 1, len(leaf) - half)
            self._bounds.insert(number, leaf[half])
            del leaf[half:]
        self._leaves[number] = tuple(leaf)
        self._sizes[number] = len(leaf)

    def extend(self, entries: tuple[bytes, ...]) -> None:
        """Add entries that are in order and above all others."""
        # A full leaf would be split by its first new entry.
        for at in range(0, len(entries), size := LEAF_ENTRIES * 3 // 4):
            if self._sizes[0]:
                self._bounds.append(entries[at])
            else:
                del self._leaves[0], self._sizes[0]
            self._leaves.append(leaf := entries[at : at + size])
            self._sizes.append(len(leaf))

    def remove(self, entry: bytes) -> None:
        """Remove an entry that is present."""
        number, at = self._place(entry)
        leaf = self._leaves[number]
        if len(leaf) == 1 and self._bounds:
            del self._leaves[number], self._sizes[number], self._bounds[max(0, number - 1)]
        else:
            self._leaves[number] = leaf[:at] + leaf[at + 1 :]
            self._sizes[number] -= 1

    def first(self, low: bytes, high: bytes) -> bytes | None:
        """Return the first entry from `low` up to but not including `high`, or None."""
        number, at = self._place(low)
        if at == self._sizes[number]:
            if number == len(self._bounds):
                return None
            number, at = number + 1, 0
        return found if (found := self._leaves[number][at]) < high else None

    def has_prefix(self, prefix: bytes) -> bool:
        """Return whether an entry begins with `prefix`."""
        return (self.first(prefix, AFTER_KEYS) or b"").startswith(prefix)

    def count(self, low: bytes, high: bytes) -> int:
        """Return the number of entries in a range."""
        (first, start), (last, end) = self._place(low), self._place(max(low, high))
        return sum(self._sizes[first:last]) - start + end

    def between(
        self, low: bytes, high: bytes, reverse: bool, skipped: int = 0, most: int | None = None
    ) -> Iterator[bytes]:
        """Return the present entries of a range. With `most`, it may end after so many."""
        (first, start), (last, end) = self._place(low), self._place(max(low, high))
        # No leaf is empty, so these leaves have enough entries.
        if most is not None and last - first > (needed := skipped + most):
            if reverse:
                first, start = last - needed, 0
            else:
                last, end = first + needed, LEAF_ENTRIES
        leaves = self._leaves[first : last + 1]
        leaves[-1] = leaves[-1][:end]
        leaves[0] = leaves[0][start:]
        if reverse:
            leaves.reverse()
        if skipped:
            ends = list(accumulate(map(len, leaves)))
            del leaves[: (number := bisect_right(ends, skipped))]
            if leaves:
                left = ends[number] - skipped
                leaves[0] = leaves[0][:left] if reverse else leaves[0][-left:]
        return chain.from_iterable(map(reversed, leaves) if reverse else leaves)

    def dropping(self) -> Iterator[None]:
        """Free the entries, one leaf per step."""
        while self._bounds:
            del self._leaves[-1], self._sizes[-1], self._bounds[-1]
            yield


class IndexContent:
    """The entries of one index. Removing a row calls no function, which may be impure.

    Attributes:
        unmerged_count: how many entries are not yet in `entries`. Until it is 0, no row may be
            replaced.
        failed_count: the number of rows for which the function fails.
        duplicate_count: for a unique index, the number of entries beyond the first of each value.
        failed_key: one of the former rows, and `duplicate_key` one of the latter.
        unknown_count: the number of rows whose value is `UNKNOWN`.
        hang_count: how often its function was interrupted.
        is_abandoned: whether that has happened so often that it is no longer called.
        on_replace: if set, it gets the key of each changed row, with its old and new entries.
    """

    def __init__(self, is_unique: bool) -> None:
        self.entries = SortedEntries()
        self.count = self.size_bytes = self.failed_count = self.duplicate_count = 0
        self.failed_key = self.duplicate_key = b""
        self.unknown_count = self.unmerged_count = 0
        self.hang_count = 0
        self.is_abandoned = False
        self.on_replace: Callable[[bytes, RowEntries, RowEntries], None] | None = None
        self._is_unique = is_unique
        self._by_key = SortedRows()
        self._runs: list[tuple[bytes, int, tuple[bytes, ...]]] = []
        """A heap with the next entry of each run, its position, and the run."""
        self._pool: list[bytes] = []
        """The unmerged entries that are in no run, or that the merge has taken from their runs."""
        self._merged_value = b""
        """The value of the last merged entry, if the index is unique."""

    def fork(self) -> IndexContent:
        """Return an independent copy."""
        other = copy(self)
        other.entries, other._by_key = self.entries.fork(), self._by_key.fork()
        other._runs, other._pool = self._runs[:], self._pool[:]
        other.on_replace = None
        return other

    def of(self, key: bytes) -> RowEntries:
        """Return the entries of a row."""
        found = self._by_key.get(key)
        return () if found is MISSING else (found,) if type(found) is bytes else found

    def replace(self, key: bytes, new: RowEntries) -> RowEntries:
        """Set the entries of a row, and return its former ones."""
        if (old := self.of(key)) != new:
            self.failed_count -= old is None
            kept = {*old}.intersection(new) if old and new and len(old) > 1 else ()
            for entry in filterfalse(kept.__contains__, old or ()):
                self.entries.remove(entry)
                self.count -= 1
                self.size_bytes -= len(entry) + ENTRY_OVERHEAD_BYTES
                if entry > UNKNOWN:
                    self.unknown_count -= 1
                elif self.duplicate_count and self._has_value(entry, key):
                    self.duplicate_count -= 1
            for entry in filterfalse(kept.__contains__, new or ()):
                if entry > UNKNOWN:
                    self.unknown_count += 1
                elif self._is_unique and self._has_value(entry, key):
                    self._count_duplicate(key)
                self.entries.add(entry)
                self.count += 1
                self.size_bytes += len(entry) + ENTRY_OVERHEAD_BYTES
            self._by_key.exchange(key, self._kept_form(key, new))
            if self.on_replace is not None:
                self.on_replace(key, old, new)
        return old

    def add_rows(self, keys: Iterable[bytes], rows: Sequence[RowEntries]) -> None:
        """Add the entries of some rows, whose keys are in order and above all others."""
        pairs = zip(keys, rows, strict=True)
        found = {key: self._kept_form(key, new) for key, new in pairs if new != ()}
        self._by_key.extend(tuple(found), tuple(found.values()))
        added = [*chain.from_iterable(filter(None, rows))]
        self.count += len(added)
        self.unmerged_count += len(added)
        self.size_bytes += sum(map(len, added)) + len(added) * ENTRY_OVERHEAD_BYTES
        self._pool += added
        if len(self._pool) >= RUN_ENTRIES:
            run, self._pool = tuple(sorted(self._pool)), []
            heappush(self._runs, (run[0], 0, run))

    def merge(self) -> None:
        """Move some of the lowest unmerged entries to `entries`, once all rows are added."""
        runs, pool = self._runs, self._pool
        for _ in range(min(MERGED_PIECES, len(runs))):
            _, at, run = heappop(runs)
            pool += run[at : (end := at + PIECE_ENTRIES)]
            if end < len(run):
                heappush(runs, (run[end], end, run))
        pool.sort()
        count = min(RUN_ENTRIES, bisect_left(pool, runs[0][0]) if runs else len(pool))
        self.entries.extend(lowest := tuple(pool[:count]))
        del pool[:count]
        known_count = bisect_left(lowest, UNKNOWN)
        self.unmerged_count -= count
        self.unknown_count += count - known_count
        for value, key in map(split, lowest[:known_count]) if self._is_unique else ():
            if value == self._merged_value:
                self._count_duplicate(key)
            self._merged_value = value

    def _kept_form(self, key: bytes, new: RowEntries) -> object:
        """Return the smallest form of a row's new entries, and count the row if it has failed."""
        if new is None:
            self.failed_count += 1
            self.failed_key = key
            return None
        return new[0] if len(new) == 1 else new or MISSING

    def _count_duplicate(self, key: bytes) -> None:
        self.duplicate_key = self.duplicate_key if self.duplicate_count else key
        self.duplicate_count += 1

    def _has_value(self, entry: bytes, key: bytes) -> bool:
        value = entry[: -len(key) - LENGTH_BYTES]
        return self.entries.first(value, value + AFTER_KEYS) is not None

    def other_key(self, entry: bytes) -> bytes | None:
        """Return the key of another row with the value of `entry`, or None."""
        value = split(entry)[0]
        found = self.entries.between(value, value + AFTER_KEYS, False, most=2)
        return next((split(each)[1] for each in found if each != entry), None)

    def dropping(self) -> Iterator[None]:
        """Free the entries in steps."""
        while self._runs:
            self._runs.pop()
            yield
        yield from chain(self._by_key.dropping(), self.entries.dropping())


class TableIndexes:
    """The indexes of one copy of a table, by their names.

    Attributes:
        reading: the `Field.reading` with which the rows were decoded, or None to build anew.
        hanging_keys: the rows because of which indexes were abandoned.
        cursor: the key from which the rows have no entries yet, or None once all have. It is
            `AFTER_KEYS` while the runs are merged.
        built_count: how many rows the cursor has passed.
        changed: the earlier keys whose entries may be out of date.
        observers: sets that get each written key, by the names of the indexes that refer to them.
    """

    def __init__(self, contents: dict[str, IndexContent], reading: str) -> None:
        self.reading: str | None = reading
        self.hanging_keys: tuple[bytes, ...] = ()
        self.contents = contents
        self.cursor: bytes | None = b""
        self.built_count = 0
        self.changed: set[bytes] = set()
        self.observers: dict[str, set[bytes]] = {}

    def fork(self) -> TableIndexes:
        """Return an independent copy."""
        other = copy(self)
        other.contents = {name: each.fork() for name, each in self.contents.items()}
        other.changed = self.changed.copy()
        other.observers = {}
        return other

    def note(self, key: bytes) -> None:
        """Note that a row was stored or deleted."""
        if key in self.hanging_keys:
            self.reading = None
        if self.cursor is None or key < self.cursor:
            self.changed.add(key)
        if self.observers:
            for each in self.observers.values():
                each.add(key)
