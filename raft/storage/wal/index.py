"""The segment index: an in-memory map of the log on disk, updated as each frame is written.

The same few methods update a `SegmentIndex` when frames are written and when they are replayed
after a restart, so recovery arrives at the state that the writer had. The index keeps one `Span`
per 64 KiB or so of frames and nothing per entry. Its memory therefore depends on the size of the
log in bytes, however small the entries are.
"""

from __future__ import annotations

from bisect import bisect_right

from attrs import define, field

from raft.core.outputs import HardState
from raft.errors import InvariantViolated
from raft.storage.wal.marks import Mark
from raft.storage.wal.segments import Segment

SPAN_BYTES = 65536


@define(eq=False)
class Span:
    """Consecutive entries from `first` on, in the frames at [offset, stop) of one segment.

    The entries in its frames have consecutive indexes. A span ends where the next span begins or
    the log ends. Any later entries in its frames have been truncated.
    """

    first: int
    segment: Segment
    offset: int
    stop: int


@define(eq=False)
class SegmentIndex:
    """The state of the log on disk: entries [first, next_index), hard state and snapshot mark."""

    hard_state: HardState = HardState()
    mark: Mark | None = None
    first: int = 1
    prev_term: int = 0
    """The term of the entry before `first`; 0 for none."""
    next_index: int = 1
    segments: list[Segment] = field(factory=list)
    """The segments in use, oldest first; the last is being written."""
    spans: list[Span] = field(factory=list)
    _firsts: list[int] = field(factory=list)
    _grows: bool = False
    """Whether the last span may be extended by the next frame."""

    @property
    def bound(self) -> int:
        """The lowest index that must be kept; the entries before it may be deleted."""
        return self.mark.bound if self.mark else 1

    def open_segment(self, segment: Segment) -> None:
        """Make `segment` the one that receives new frames."""
        segment.start = self.next_index
        self.segments.append(segment)
        self._grows = False

    def begin_at(self, next_index: int, prev_term: int) -> None:
        """Set the start and the end of the log to `next_index`, after an entry of `prev_term`."""
        self.first = self.next_index = next_index
        self.prev_term = prev_term

    def append(self, start: int, end: int, segment: Segment, offset: int, stop: int) -> None:
        """Record that entries [start, end) are in the frame at [offset, stop) of `segment`."""
        if start != self.next_index:
            raise InvariantViolated(
                f"entry {start} was appended, but the next index is {self.next_index}"
            )
        span = self.spans[-1] if self._grows else None
        if span is not None and stop - span.offset <= SPAN_BYTES:
            span.stop = stop
        else:
            self.spans.append(Span(start, segment, offset, stop))
            self._firsts.append(start)
            self._grows = True
        self.next_index = end

    def truncate(self, start: int, prev_term: int) -> None:
        """Forget the entries from `start` on; `prev_term` is the term of the one before."""
        if start > self.next_index:
            raise InvariantViolated(
                f"cannot truncate from entry {start}: the last one is {self.next_index - 1}"
            )
        while self._firsts and self._firsts[-1] >= start:
            self._firsts.pop()
            self.spans.pop()
        self._grows = False
        self.next_index = start
        for segment in self.segments:
            segment.start = min(segment.start, start)
        if start <= self.first:
            self.begin_at(start, prev_term)

    def set_mark(self, mark: Mark, keep_log: bool) -> None:
        """Record a snapshot mark. Without `keep_log`, also discard all entries."""
        if keep_log and mark.index >= self.next_index:
            raise InvariantViolated(
                f"cannot keep the log after snapshot {mark.index}: its last entry is "
                f"{self.next_index - 1}"
            )
        self.mark = mark
        if keep_log:
            return
        self._firsts.clear()
        self.spans.clear()
        self._grows = False
        self.begin_at(mark.index + 1, mark.term)
        for segment in self.segments:
            segment.start = mark.index + 1

    @property
    def removable(self) -> bool:
        """Whether the oldest segment holds nothing that is still needed."""
        return len(self.segments) > 1 and self.segments[1].start <= self.bound

    def drop_segment(self, prev_term: int) -> Segment:
        """Remove the oldest segment and its entries from the index, and return the segment.

        Its file is not deleted. `prev_term` is the term of the last entry in it.
        """
        dropped = self.segments.pop(0)
        count = 0
        while count < len(self.spans) and self.spans[count].segment is dropped:
            count += 1
        del self.spans[:count], self._firsts[:count]
        if self.segments[0].start > self.first:
            self.first = self.segments[0].start
            self.prev_term = prev_term
        return dropped

    def locate(self, index: int) -> tuple[Span, int] | None:
        """Return the span that holds entry `index`, and the index after the span's last entry.

        Returns None if the entry is not in the log.
        """
        if not self.first <= index < self.next_index:
            return None
        found = bisect_right(self._firsts, index) - 1
        if found < 0:
            raise InvariantViolated(
                f"entry {index} is missing from the in-memory index of the log's segment files; "
                "this is a bug"
            )
        following = found + 1
        end = self._firsts[following] if following < len(self._firsts) else self.next_index
        return self.spans[found], end
