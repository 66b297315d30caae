"""Log recovery: rebuild the log from the segment files at startup, or refuse if they are damaged.

The bytes after the last valid frame are dropped only if they can be a single frame whose fsync had
not returned, because nothing in such a frame was acknowledged [RULES D1]. If a valid frame follows
them, they were once durable and are now damaged. The node must then not start, because it may have
acknowledged them.

The only log data that recovery writes again is the last frame of the newest segment, since the page
cache may show bytes that a failed fsync never put on disk. Recovery can be interrupted at any point
and repeated.
"""

from __future__ import annotations

import contextlib
import os
from array import array
from bisect import bisect_left, bisect_right
from itertools import pairwise
from struct import Struct

from attrs import define, field
from zlib_ng.zlib_ng import crc32

from raft.core.configuration import Configuration
from raft.core.messages import Run
from raft.errors import InvariantViolated, StorageDamaged
from raft.formats.encryption import NotAuthentic
from raft.formats.records import (
    HEADER_BYTES,
    RUN_BYTES,
    BadRecord,
    Kind,
    Record,
    decode,
    decode_configuration,
    note_skip,
)
from raft.storage.files import Files, keys_of, read_all, sync, write_all
from raft.storage.remedy import REPLACE_NODE
from raft.storage.wal import frames, segments
from raft.storage.wal.frames import Frame
from raft.storage.wal.index import SegmentIndex
from raft.storage.wal.marks import How, decode_hard_state, decode_mark
from raft.storage.wal.segments import HEADER_BLOCK_BYTES, Segment
from raft.storage.wal.writer import LogWriter

_unpack_header = Struct("<IIQ17s").unpack_from
"""Returns a record's checksum, length and index, and the bytes that its batch shares."""
_unpack_shared = Struct("<QQB").unpack
"""Returns the term, the time and the kind in those bytes."""
REMEDY = f"an acknowledged part of the log may be lost: {REPLACE_NODE}"


@define(eq=False)
class ReplayedEntries:
    """Metadata of the entries that is collected while the log is replayed, and freed afterwards.

    A *batch* is a range of entries with the same term, time and kind.

    Attributes:
        totals: at position n, the size in bytes of the first n entries.
        starts: for each batch, the number of entries before it.
        terms: the term of each batch. They never decrease.
        times: the time of each batch.
    """

    totals: array[int] = field(factory=lambda: array("Q", [0]))
    starts: array[int] = field(factory=lambda: array("Q"))
    terms: array[int] = field(factory=lambda: array("Q"))
    times: array[int] = field(factory=lambda: array("Q"))
    configurations: list[tuple[int, Configuration]] = field(factory=list)
    skips: dict[int, int] = field(factory=dict)

    def keep(self, count: int, end: int) -> None:
        """Keep the first `count` entries, which end before index `end`."""
        del self.totals[count + 1 :]
        batch_count = bisect_left(self.starts, count)
        for column in (self.starts, self.terms, self.times):
            del column[batch_count:]
        while self.configurations and self.configurations[-1][0] >= end:
            self.configurations.pop()
        if self.skips:
            self.skips = {at: named for at, named in self.skips.items() if at < end}

    def term_at(self, position: int) -> int:
        """Return the term of the entry that has `position` entries before it."""
        return self.terms[bisect_right(self.starts, position) - 1]

    def runs(self, first: int) -> tuple[Run, ...]:
        """Group the entries into runs of one term, split at `RUN_BYTES` as received entries are."""
        runs: list[Run] = []
        totals, start, count = self.totals, 0, len(self.totals) - 1
        while start < count:
            term = self.term_at(start)
            later = bisect_right(self.terms, term)
            term_end = self.starts[later] if later < len(self.starts) else count
            end = bisect_left(totals, totals[start] + RUN_BYTES, start, term_end)
            runs.append(Run(first + end, term, totals[end] - totals[start]))
            start = end
        return tuple(runs)


@define(eq=False)
class LogRecovery:
    """Replays the segments of a directory into a `SegmentIndex`, and creates the `LogWriter`."""

    files: Files
    directory: str
    segment_size_bytes: int
    incarnation: int
    segment_index: SegmentIndex = field(factory=SegmentIndex)
    entries: ReplayedEntries = field(factory=ReplayedEntries)
    dropped_bytes: int = 0
    """An upper bound on the size of the torn last frame, or 0 if nothing was dropped."""
    _found: list[Segment] = field(factory=list)
    _sequence: int = 0
    _checksum: int = 0
    _offset: int = HEADER_BLOCK_BYTES
    _last: Frame | None = None
    _last_bytes: bytes = b""
    _last_offset: int = 0

    def run(self) -> LogWriter:
        """Replay the log, and return a writer that appends after the last valid frame.

        Raises StorageDamaged, BadConfiguration (a newer format) or OSError; then all files
        that were opened are closed again.
        """
        try:
            self._remove_leftovers()
            self._find_segments()
            spare = self._with_current_key(self._replay())
            writer = LogWriter(
                self.files,
                self.directory,
                self.segment_size_bytes,
                self.incarnation,
                self.segment_index,
                spare,
                self._offset,
                self._sequence,
                self._checksum,
                self._last is None or self._last.body == self._last.end,
            )
            if self.segment_index.segments:
                self._rewrite_last_frame()
            else:
                writer.roll(0)
            return writer
        except BaseException:
            for segment in self._found:
                with contextlib.suppress(OSError):
                    segments.close_fd(self.files, segment)
            raise

    def _with_current_key(self, spare: Segment | None) -> Segment | None:
        """Return the spare segment if it uses the current encryption key; else delete it."""
        if spare is None or spare.key_id == keys_of(self.files).writing_id:
            return spare
        self.files.unlink(spare.path)
        self.files.sync_directory(self.directory)
        return None

    def _remove_leftovers(self) -> None:
        with contextlib.suppress(FileNotFoundError):
            self.files.unlink(os.path.join(self.directory, segments.TEMPORARY_NAME))
        # A directory entry may be visible but not yet durable. Fsync before relying on it.
        self.files.sync_directory(self.directory)

    def _find_segments(self) -> None:
        names = self.files.names(self.directory)
        numbers = [n for n in map(segments.number_of, names) if n is not None]
        for before, number in pairwise(numbers):
            if number != before + 1:
                path = os.path.join(self.directory, segments.name(before + 1))
                raise StorageDamaged(path, 0, f"the segment is missing; {REMEDY}")
        for number in numbers:
            path = os.path.join(self.directory, segments.name(number))
            segment = Segment(number, 0, path, None, 0)
            self._found.append(segment)
            fd = segments.open_fd(self.files, segment)
            segment.size_bytes = self.files.size(fd)
            header = read_all(self.files, fd, HEADER_BLOCK_BYTES, 0)
            segment.id = segments.decode_header(
                header, path, number, self.incarnation, segment.size_bytes
            )
            segment.cipher = segments.cipher_of(self.files, header, path)
            segments.close_fd(self.files, segment)

    def _replay(self) -> Segment | None:
        """Replay all segments; return the newest one if it was prepared but never begun."""
        spare: Segment | None = None
        for segment in self._found:
            fd = segments.open_fd(self.files, segment)
            content = read_all(self.files, fd, segment.size_bytes, 0)
            segments.close_fd(self.files, segment)
            if self._replay_segment(segment, content):
                continue
            self._check_tail(segment, content, HEADER_BLOCK_BYTES)
            if segment is not self._found[-1] or not (
                self.segment_index.segments or segment.number == 1
            ):
                raise StorageDamaged(
                    segment.path,
                    HEADER_BLOCK_BYTES,
                    f"the segment's first frame is damaged; {REMEDY}",
                )
            spare = segment
        # If a later segment continues the frame sequence without a gap, any bytes after the last
        # frame of an earlier segment were dropped by a previous recovery. So only the newest
        # segment has to be searched for damage.
        if self.segment_index.segments:
            self._check_tail(self.segment_index.segments[-1], self._last_bytes, self._offset)
        return spare

    def _replay_segment(self, segment: Segment, content: bytes) -> bool:
        """Replay one segment; return False if it holds no frame."""
        view = memoryview(content)
        offset = HEADER_BLOCK_BYTES
        opened = False
        while (frame := frames.find(view, offset, segment.id)) is not None:
            self._check_chain(segment, offset, frame, opened)
            if not opened:
                self.segment_index.open_segment(segment)
            self._replay_body(segment, offset, frame, content, not opened)
            opened = True
            self._sequence, self._checksum = frame.sequence, frame.checksum
            self._last = frame
            self._last_bytes, self._last_offset = content, offset
            offset = frame.end
        if opened:
            self._offset = offset
        return opened

    def _check_chain(self, segment: Segment, offset: int, frame: Frame, opened: bool) -> None:
        if not self.segment_index.segments:
            return
        if frame.sequence == self._sequence + 1 and frame.previous == self._checksum:
            return
        if opened or frame.sequence <= self._sequence:
            raise StorageDamaged(
                segment.path,
                offset,
                f"found frame {frame.sequence} instead of frame {self._sequence + 1}; {REMEDY}",
            )
        before = self.segment_index.segments[-1]
        raise StorageDamaged(
            before.path,
            self._offset,
            f"frame {self._sequence + 1} is damaged, and {segment.path} continues with frame "
            f"{frame.sequence}; {REMEDY}",
        )

    def _check_tail(self, segment: Segment, content: bytes, offset: int) -> None:
        # The usual tail is megabytes of zeros, which a comparison passes far faster than a search.
        if content.endswith(bytes(max(0, len(content) - offset))):
            return
        found = frames.successor(content, offset, segment.id, self._sequence + 1)
        if found is not None:
            raise StorageDamaged(
                segment.path,
                offset,
                f"the frame here is damaged, and a valid one follows at {found}; {REMEDY}",
            )
        torn = content[offset:].rstrip(b"\x00")
        self.dropped_bytes = max(self.dropped_bytes, len(torn))

    def _rewrite_last_frame(self) -> None:
        fd = segments.open_fd(self.files, self.segment_index.segments[-1])
        if self._last is not None:
            content = self._last_bytes[self._last_offset : self._last.end]
            write_all(self.files, fd, [content], self._last_offset)
        sync(self.files, fd)
        self._last_bytes = b""

    def _replay_body(
        self, segment: Segment, offset: int, frame: Frame, content: bytes, opens: bool
    ) -> None:
        frame_end = frame.end
        try:
            if segment.cipher is not None:
                content = frames.plain_body(content, frame, segment.cipher)
                frame = Frame(frame.sequence, frame.previous, frame.checksum, 0, len(content))
            position = frame.body
            while position < frame.end and content[position + HEADER_BYTES - 1] >= 128:
                length = int.from_bytes(content[position + 4 : position + 8], "little")
                stop = position + HEADER_BYTES + length
                for record in decode(content[position : min(stop, frame.end)]):
                    self._replay_local(record, opens and position == frame.body)
                position = stop
            if position < frame.end:
                end = self._replay_entries(content, position, frame.end)
                self.segment_index.append(
                    self.segment_index.next_index, end, segment, offset, frame_end
                )
        except (
            BadRecord,
            NotAuthentic,
            IndexError,
            InvariantViolated,
            UnicodeDecodeError,
        ) as error:
            raise StorageDamaged(
                segment.path, offset, f"the frame's content is invalid: {error}; {REMEDY}"
            ) from error

    def _replay_local(self, record: Record, begins: bool) -> None:
        segment_index = self.segment_index
        if begins != (record.kind == Kind.SEGMENT):
            raise BadRecord(0, f"a record of kind {record.kind} is out of place")
        if record.kind == Kind.SEGMENT:
            self._begin_segment(record)
        elif record.kind == Kind.HARD_STATE:
            segment_index.hard_state = decode_hard_state(record)
        elif record.kind == Kind.TRUNCATE:
            segment_index.truncate(record.index, record.term)
            self.entries.keep(record.index - segment_index.first, record.index)
        elif record.kind == Kind.SNAPSHOT:
            mark, how = decode_mark(record)
            if how is How.REPEATED:
                segment_index.mark = mark
                return
            segment_index.set_mark(mark, how is How.KEEP_LOG)
            if how is How.DISCARD_LOG:
                self.entries.keep(0, 0)
        else:
            raise BadRecord(0, f"record kind {record.kind} is unknown")

    def _begin_segment(self, record: Record) -> None:
        segment_index = self.segment_index
        term = self.entries.terms[-1] if self.entries.terms else segment_index.prev_term
        if len(segment_index.segments) == 1:
            segment_index.begin_at(record.index, record.term)
            segment_index.segments[0].start = record.index
        elif (record.index, record.term) != (segment_index.next_index, term):
            raise BadRecord(
                0,
                f"the segment begins with entry {record.index} after term {record.term}, but the "
                f"log before it requires entry {segment_index.next_index} after term {term}",
            )

    def _replay_entries(self, content: bytes, position: int, end: int) -> int:
        """Replay the entries at [position, end); return the next index. This is the hot loop."""
        index, entries, totals = self.segment_index.next_index, self.entries, self.entries.totals
        last_term = entries.terms[-1] if entries.terms else self.segment_index.prev_term
        last_header, before_bytes = end - HEADER_BYTES, totals[-1] - position
        batch, kind = b"", 0
        while position <= last_header:
            checksum, length, found, shared = _unpack_header(content, position)
            stop = position + HEADER_BYTES + length
            if stop > end or crc32(content[position + 4 : stop]) != checksum:
                raise BadRecord(position, "wrong length or checksum")
            if shared != batch or found != index:
                term, time_us, kind = _unpack_shared(shared)
                if found != index or term < last_term or kind >= 128:
                    before = f"entry {index - 1} of term {last_term}"
                    raise BadRecord(position, f"entry {found} of term {term} follows {before}")
                entries.starts.append(len(totals) - 1)
                entries.terms.append(term)
                entries.times.append(time_us)
                batch, last_term = shared, term
            if kind == 2:
                payload = content[position + HEADER_BYTES : stop]
                entries.configurations.append((index, decode_configuration(payload)))
            elif kind == 10:
                note_skip(entries.skips, index, content[position + HEADER_BYTES : stop])
            totals.append(before_bytes + stop)
            index += 1
            position = stop
        if position < end:
            raise BadRecord(position, "truncated header")
        if last_term > self.segment_index.hard_state.current_term:
            raise BadRecord(
                position, f"an entry of term {last_term} before that term was saved [RULES E1]"
            )
        return index
