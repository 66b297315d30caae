"""Storage for the history of key changes, with key indexes built when watches need them."""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from raft.coordination.machine.rows import ChangeRow, Head

BLOCK_ROWS: Final = (1024, 32, 1)
"""The sizes of the blocks that are indexed; each begins at a multiple of its size."""

BLOCK_KEYS: Final = 5000
"""A block of several rows with more keys than this is not indexed. Its smaller blocks are."""

SHORT_BYTES: Final = 4096
"""A single row up to this size is not indexed, because reading it is just as fast."""

FORGOTTEN_ROWS: Final = 10_000
"""The list is compacted once this many forgotten rows have accumulated at its start."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[tuple[str, msgspec.Raw]]).decode


class SetBatch(msgspec.Struct, frozen=True, gc=False):
    """The history rows of consecutive `set` commands, stored as one object. Never persisted.

    `first` is the number of its first row.

    `content` is an encoded flat list of the revision, key and value of each. One object per row
    would fill the CPU cache, and cost a write more than all its other work in the state machine.
    """

    first: int
    content: bytes


Stored = ChangeRow | SetBatch

_words: Final = lru_cache(maxsize=2)(msgspec.msgpack.Decoder().decode)


def row_of_set(revision: int, key: str, value: bytes) -> ChangeRow:
    """Return the history row for a command that set one key."""
    return ChangeRow(revision, msgspec.Raw(_encode([(key, value)])), len(key) + len(value))


def row_in(stored: Stored, number: int) -> ChangeRow:
    """Return row `number`, given the row or the batch that is stored at its position."""
    if isinstance(stored, ChangeRow):
        return stored
    at = 3 * (number - stored.first)
    return row_of_set(*_words(stored.content)[at : at + 3])


class BlockIndex(msgspec.Struct, frozen=True, gc=False):
    """The sorted keys that a block of rows changed, each with the number of its row."""

    keys: tuple[str, ...]
    numbers: tuple[int, ...]

    def matches(self, name: str) -> list[int]:
        """Return the sorted numbers of the rows that changed the key or directory `name`."""
        # "0" directly follows "/" in code point order, so it ends a directory's range.
        end = name[:-1] + "0" if name.endswith("/") else name + "\0"
        span = slice(bisect_left(self.keys, name), bisect_left(self.keys, end))
        return sorted(set(self.numbers[span]))


class ChangeLog:
    """The history's rows, which are appended and dropped in order. `Head` has the valid range.

    Attributes:
        rows: row `number` is at position `number - offset`. A forgotten row is None.
        revisions: the revision of each row, at the same positions.
        sizes: the size of each row, at the same positions.
        size_bytes: the total size of the rows that are kept.
        indexed_keys: how many keys have been indexed so far; a measure of work.
    """

    __slots__ = ("_indexes", "indexed_keys", "offset", "revisions", "rows", "size_bytes", "sizes")

    def __init__(self) -> None:
        self.rows: list[Any] = []
        self.revisions, self.sizes = array("q"), array("q")
        self.offset = self.size_bytes = self.indexed_keys = 0
        # By the first number of a block, then by its size.
        self._indexes: dict[int, dict[int, BlockIndex | None]] = {}

    def __getitem__(self, number: int) -> ChangeRow:
        return row_in(self.rows[number - self.offset], number)

    def expect(self, head: Head) -> None:
        """Allocate the slots of an empty history for a snapshot's rows, which come in any order."""
        count, self.offset = head.end_change - head.first_change, head.first_change
        self.rows = [None] * count
        self.revisions, self.sizes = array("q", [0]) * count, array("q", [0]) * count

    def restore(self, number: int, row: ChangeRow) -> None:
        """Store a row from a snapshot at its position."""
        at = number - self.offset
        self.rows[at], self.revisions[at], self.sizes[at] = row, row.revision, row.size_bytes
        self.size_bytes += row.size_bytes

    def trim(self, head: Head) -> None:
        """Forget the oldest rows while the history exceeds its limit on rows or on bytes.

        This advances `head.first_change` and `head.cut`.
        """
        rows, first = self.rows, head.first_change - self.offset
        end = max(first, len(rows) - head.limits["history"])
        size = self.size_bytes - sum(self.sizes[first:end])
        while size > head.limits["history_bytes"]:
            size -= self.sizes[end]
            end += 1
        if end == first:
            return
        head.cut, head.first_change = max(head.cut, self.revisions[end - 1]), end + self.offset
        rows[first:end], self.size_bytes = [None] * (end - first), size
        for number in range(first + self.offset, head.first_change) if self._indexes else ():
            self._indexes.pop(number, None)
        if end >= FORGOTTEN_ROWS:
            del rows[:end], self.revisions[:end], self.sizes[:end]
            self.offset += end

    def search(self, name: str, number: int) -> tuple[Sequence[int], int]:
        """Take one step of a search for changes of the key or directory `name`, from row `number`.

        The step covers one indexed block, or else one row. Returns the numbers of its rows that may
        affect `name`, and the row number at which to continue.

        Watches that catch up together share the indexes, so each row is decoded once for all.
        """
        for size in BLOCK_ROWS if name else ():
            first = number - number % size
            is_whole = first >= self.offset and first + size <= self.offset + len(self.rows)
            is_worth_it = number - first <= size * 3 // 4 and (
                size > 1 or len(self[number].items) > SHORT_BYTES
            )
            if is_whole and is_worth_it and (index := self._index(first, size)) is not None:
                return [each for each in index.matches(name) if each >= number], first + size
        return (number,), number + 1

    def _index(self, first: int, size: int) -> BlockIndex | None:
        if self.rows[first - self.offset] is None:
            return None
        known = self._indexes.setdefault(first, {})
        if size not in known:
            known[size] = self._built(first, size)
        return known[size]

    def _built(self, first: int, size: int) -> BlockIndex | None:
        pairs: list[tuple[str, int]] = []
        for number in range(first, first + size):
            written = _decode(self[number].items)
            self.indexed_keys += len(written)
            pairs += [(key, number) for key, _ in written]
            if size > 1 and len(pairs) > BLOCK_KEYS:
                return None
        return BlockIndex(*zip(*sorted(pairs), strict=True))

    def drain(self, count: int) -> bool:
        """Free part of a discarded log, and return whether anything is left."""
        if self._indexes:
            self._indexes.popitem()
        else:
            del self.rows[-count:]
        return bool(self.rows)
