"""Reading log entries back from segment files, as concatenated records without frame headers."""

from __future__ import annotations

import struct

from attrs import define, field
from zlib_ng.zlib_ng import crc32

from raft.errors import InvariantViolated, StorageDamaged
from raft.formats.encryption import ADDED_BYTES, NotAuthentic
from raft.formats.records import HEADER, HEADER_BYTES, VIEWED_BYTES
from raft.storage.files import Files, read_all
from raft.storage.remedy import REPLACE_NODE
from raft.storage.wal import frames
from raft.storage.wal.index import SegmentIndex, Span
from raft.storage.wal.segments import Segment, close_fd, open_fd

WINDOW_BYTES = 65536
MOST_CURSORS = 16
MOST_OPEN = 16
_unpack_header = struct.Struct("<IIQ16xB").unpack_from
"""Returns a record's checksum, length, index and kind."""


@define(eq=False)
class ReadPosition:
    """A read position in a segment: the offset after a record, and the end of its frame."""

    segment: Segment
    offset: int
    frame_end: int


@define(eq=False)
class _Window:
    """A read buffer that holds the part of a segment file around the current position."""

    files: Files
    fd: int
    stop: int
    content: bytes = b""
    start: int = 0

    def need(self, offset: int, size_bytes: int) -> int:
        """Buffer `size_bytes` from file offset `offset`; return where they begin in `content`.

        `offset` must never decrease from one call to the next.
        """
        begin = offset - self.start
        if begin + size_bytes <= len(self.content):
            return begin
        wanted = max(size_bytes, min(WINDOW_BYTES, self.stop - offset))
        self.content = read_all(self.files, self.fd, wanted, offset)
        self.start = offset
        if size_bytes > len(self.content):
            raise EOFError(offset)
        return 0


@define(eq=False)
class EntryReader:
    """Reads entries through a segment index. The caller must hold the lock of that index."""

    files: Files
    segment_index: SegmentIndex
    _cursors: dict[int, ReadPosition] = field(factory=dict)
    """The positions at which recent reads stopped, by next index, so that a read can resume."""
    _open: list[Segment] = field(factory=list)
    """Older segments whose files are open, least recently used first."""
    _decrypted: tuple[Span | None, bytes] = (None, b"")
    """The encrypted span that was read last, and its plain content."""

    def retire(self, segment: Segment) -> None:
        """Register an older segment whose file is open, so that the file is closed eventually.

        If more than `MOST_OPEN` are then open, the least recently used one is closed.
        """
        self._open.append(segment)
        if len(self._open) > MOST_OPEN:
            close_fd(self.files, self._open.pop(0))

    def close_older(self) -> bool:
        """Close the files of all older segments; return whether any were open."""
        was_open = bool(self._open)
        while self._open:
            close_fd(self.files, self._open.pop())
        return was_open

    def close(self, segment: Segment) -> None:
        """Close the segment's file."""
        if segment in self._open:
            self._open.remove(segment)
        close_fd(self.files, segment)

    def read(self, start: int, end: int, limit_bytes: int) -> tuple[int, bytes]:
        """Return (next index, records) from `start`, as `IStorage.read` does.

        Raises KeyError if entry `start` is not in the log, and StorageDamaged if the bytes on disk
        have changed since they were written.
        """
        index = start
        chunks: list[bytes] = []
        size_bytes = 0
        end = min(end, self.segment_index.next_index)
        while index < end:
            before = index
            index, size_bytes = self._read_span(index, end, limit_bytes, chunks, size_bytes)
            if index == before or size_bytes >= limit_bytes:
                break
        if not chunks:
            raise KeyError(start)
        return index, b"".join(chunks)

    def term_at(self, index: int) -> int:
        """Return the term of entry `index`, or of the one before the first."""
        if index == self.segment_index.first - 1:
            return self.segment_index.prev_term
        return int(HEADER.unpack_from(self.read(index, index + 1, 0)[1])[3])

    def _read_span(
        self, index: int, end: int, limit_bytes: int, chunks: list[bytes], size_bytes: int
    ) -> tuple[int, int]:
        located = self.segment_index.locate(index)
        if located is None:
            raise KeyError(index)
        span, span_end = located
        end = min(end, span_end)
        window = _Window(self.files, self._fd(span.segment), span.stop)
        if span.segment.cipher is not None:
            window.content, window.start = self._plain(span, window.fd), span.offset
        cursor = self._cursors.pop(index, None)
        # A cursor from another span may point at entries that have since been truncated. Their
        # replacements are later in the same segment, or in another one.
        if (
            cursor is None
            or cursor.segment is not span.segment
            or not span.offset <= cursor.offset <= span.stop
        ):
            cursor = ReadPosition(span.segment, span.offset, span.offset)
        try:
            return self._walk(window, cursor, index, end, limit_bytes, chunks, size_bytes)
        except EOFError as error:
            raise self._damaged(span.segment, error.args[0]) from error

    def _plain(self, span: Span, fd: int) -> bytes:
        """Return a span's frames decrypted, with zeros before each body to preserve offsets."""
        segment, size_bytes = span.segment, span.stop - span.offset
        known = self._decrypted[1] if self._decrypted[0] is span else b""
        # The last span can have grown since it was cached, so decrypt only the new frames.
        begin = span.offset + len(known)
        content = read_all(self.files, fd, size_bytes - len(known), begin)
        chunks, at = [known], 0
        while begin + at < span.stop:
            frame = frames.find(memoryview(content), at, segment.id)
            if frame is None:
                raise self._damaged(segment, begin + at)
            try:
                body = frames.plain_body(content, frame, segment.cipher)
            except NotAuthentic as error:
                raise self._damaged(segment, begin + at) from error
            chunks += [content[at : frame.body], bytes(ADDED_BYTES if body else 0), body]
            at = frame.end
        self._decrypted = span, b"".join(chunks)
        return self._decrypted[1]

    def _fd(self, segment: Segment) -> int:
        was_closed = segment.fd is None
        fd = open_fd(self.files, segment)
        if was_closed:
            self.retire(segment)
        elif segment in self._open:
            self._open.remove(segment)
            self._open.append(segment)
        return fd

    def _walk(
        self,
        window: _Window,
        cursor: ReadPosition,
        index: int,
        end: int,
        limit_bytes: int,
        chunks: list[bytes],
        size_bytes: int,
    ) -> tuple[int, int]:
        offset, frame_end = cursor.offset, cursor.frame_end
        while index < end:
            if offset >= frame_end:
                offset, frame_end = self._enter_frame(window, cursor.segment, offset)
                continue
            at = window.need(offset, HEADER_BYTES)
            checksum, length, found, kind = _unpack_header(window.content, at)
            size = HEADER_BYTES + length
            # Skip local records, and entries before the wanted one, without reading them.
            if kind < 128 and found >= index:
                if found != index:
                    raise self._damaged(cursor.segment, offset)
                if chunks and size_bytes + size > limit_bytes:
                    break
                if at + size > len(window.content):
                    at = window.need(offset, size)
                record = window.content[at : at + size]
                # For a small record, a copy is faster than a memory view.
                if crc32((record if size < VIEWED_BYTES else memoryview(record))[4:]) != checksum:
                    raise self._damaged(cursor.segment, offset)
                chunks.append(record)
                size_bytes += size
                index += 1
            offset += size
        if len(self._cursors) >= MOST_CURSORS:
            self._cursors.pop(next(iter(self._cursors)))
        self._cursors[index] = ReadPosition(cursor.segment, offset, frame_end)
        return index, size_bytes

    def _enter_frame(self, window: _Window, segment: Segment, offset: int) -> tuple[int, int]:
        if offset >= window.stop:
            raise InvariantViolated(
                f"{segment.path}: the log's in-memory index expects more entries, but the byte "
                f"range that it gives for them ends at offset {offset}; this is a bug"
            )
        at = window.need(offset, frames.HEADER_BYTES)
        magic, _, _, length, owner, _ = frames.HEADER.unpack_from(window.content, at)
        if magic != frames.MAGIC or owner != segment.id:
            raise self._damaged(segment, offset)
        offset += frames.HEADER_BYTES
        return offset + (ADDED_BYTES if length and segment.cipher else 0), offset + length

    def _damaged(self, segment: Segment, offset: int) -> StorageDamaged:
        return StorageDamaged(
            segment.path,
            offset,
            f"the data has changed since it was written, so check the disk; {REPLACE_NODE}",
        )
