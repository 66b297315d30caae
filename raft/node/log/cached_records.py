"""A cache of recent log records, which are about to be saved, replicated or applied.

Records are kept as they arrived, in one chunk of bytes per save, so a chunk that is used whole is
never copied. When the cache exceeds its limit, the oldest chunks that are both applied and saved
are evicted. Evicted records are read back from storage on demand.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Callable

from attrs import Factory, define

from raft.formats.records import HEADER_BYTES

_length_at = struct.Struct("<4xI").unpack_from


def offset_of(records: bytes, start: int, index: int, offset: int = 0) -> int:
    """Return the byte offset at which entry `index` begins in `records`.

    Entry `start` begins at byte `offset`.
    """
    for _ in range(index - start):
        offset += HEADER_BYTES + int(_length_at(records, offset)[0])
    return offset


@define
class RecordCache:
    """Consecutive chunks of records in memory, with the storage's `read` as the fallback.

    Invariant: `_starts[i]` is the first index in `_chunks[i]`, each chunk begins where the previous
    one ends, and the last one ends at `end`.
    """

    limit_bytes: int
    read: Callable[[int, int, int], tuple[int, bytes]]
    """`IStorage.read`."""
    end: int = 1
    size_bytes: int = 0
    _starts: list[int] = Factory(list)
    _chunks: list[bytes] = Factory(list)
    _known: tuple[int, int, int] = (0, 0, 0)
    """Where the last slice ended: (first index of its chunk, entry index, byte offset).

    Without it, each slice of a large chunk would have to scan the chunk from its beginning.
    """

    def append(self, start: int, end: int, records: bytes) -> None:
        """Add the records of the entries [start, end), replacing any from `start` on."""
        if start != self.end:
            self.truncate(start)
        if start == end:
            return
        self._starts.append(start)
        self._chunks.append(records)
        self.size_bytes += len(records)
        self.end = end

    def truncate(self, start: int) -> None:
        """Drop the entries from `start` on."""
        self._known = (0, 0, 0)
        while self._starts and self._starts[-1] >= start:
            self._starts.pop()
            self.size_bytes -= len(self._chunks.pop())
        if self._starts and self.end > start:
            chunk = self._chunks[-1]
            kept = chunk[: offset_of(chunk, self._starts[-1], start)]
            self.size_bytes -= len(chunk) - len(kept)
            self._chunks[-1] = kept
        self.end = min(self.end, start) if self._starts else start

    def restart_after(self, index: int) -> None:
        """Drop all records, and expect entry `index + 1` next."""
        self._known = (0, 0, 0)
        self._starts.clear()
        self._chunks.clear()
        self.size_bytes = 0
        self.end = index + 1

    def evict(self, below: int) -> None:
        """Evict the oldest chunks while over the limit, but no entry at or above index `below`."""
        drop = 0
        while self.size_bytes > self.limit_bytes and drop + 1 < len(self._starts):
            if self._starts[drop + 1] > below:
                break
            self.size_bytes -= len(self._chunks[drop])
            drop += 1
        if drop:
            del self._starts[:drop], self._chunks[:drop]

    def slice(self, start: int, end: int, limit_bytes: int) -> tuple[int, bytes]:
        """Return (end, records) of the entries from `start` on, at most up to `end`.

        The result has at least one entry, and exceeds `limit_bytes` only if that entry does. Raises
        KeyError if an entry is neither cached nor in storage.
        """
        if not self._starts or start < self._starts[0]:
            first = self._starts[0] if self._starts else end
            return self.read(start, min(end, first), limit_bytes)
        if start >= self.end:
            raise KeyError(start)
        at = bisect_right(self._starts, start) - 1
        chunk = self._chunks[at]
        if self._starts[at] == start and self._end_of(at) == end and len(chunk) <= limit_bytes:
            return end, chunk
        taken: list[bytes] = []
        left, reached = limit_bytes, start
        while reached < end and at < len(self._starts):
            chunk, chunk_end = self._chunks[at], self._end_of(at)
            if reached == self._starts[at] and chunk_end <= end and len(chunk) <= left:
                reached = chunk_end
            else:
                stop = min(end, chunk_end)
                reached, chunk = self._cut(at, reached, stop, left, at_least_one=not taken)
            if chunk:
                taken.append(chunk)
            if reached < chunk_end:
                break
            left -= len(chunk)
            at += 1
        return reached, b"".join(taken)

    def _end_of(self, at: int) -> int:
        return self._starts[at + 1] if at + 1 < len(self._starts) else self.end

    def _cut(
        self, at: int, start: int, stop: int, limit_bytes: int, at_least_one: bool
    ) -> tuple[int, bytes]:
        """Return (end, records) of the entries [start, stop) in chunk `at` that fit the limit."""
        chunk, chunk_start = self._chunks[at], self._starts[at]
        whole = stop == self._end_of(at)
        known_chunk, known_index, known_offset = self._known
        if known_chunk != chunk_start or known_index > start:
            known_index, known_offset = chunk_start, 0
        first = offset_of(chunk, known_index, start, known_offset)
        if whole and len(chunk) - first <= limit_bytes:
            return stop, chunk[first:]
        index, offset = start, first
        while index < stop:
            following = offset + HEADER_BYTES + int(_length_at(chunk, offset)[0])
            if following - first > limit_bytes and not (at_least_one and index == start):
                break
            index, offset = index + 1, following
        self._known = (chunk_start, index, offset)
        return index, chunk[first:offset]
