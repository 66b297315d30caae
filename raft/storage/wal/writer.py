"""Writes the write-ahead log, and creates and deletes its files, which are called *segments*.

Saves are written as *frames*: checksummed blocks, each of which may hold several saves, so that
those share one fsync (group commit).

A `LogWriter` is synchronous and belongs to one thread at a time: first the thread that recovers the
log, then the writer thread. Readers in other threads synchronize with it through `lock`, which
guards the segment index. The lock is held only briefly, never during a write or an fsync.

The exception is `lending`, which another thread may call. It changes only the spare segment, and
`_spare_lock` keeps the writer thread away from that segment meanwhile.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from threading import Lock

from attrs import define, field, frozen

from raft.core.outputs import HardState
from raft.errors import InvariantViolated, StorageFailed
from raft.formats.encryption import ADDED_BYTES
from raft.storage.files import (
    FULL,
    MISSING,
    NO_DESCRIPTOR,
    NO_SPACE,
    Files,
    drop_cached,
    failure,
    keys_of,
    sync,
    write_all,
)
from raft.storage.wal import frames, segments
from raft.storage.wal.index import SegmentIndex
from raft.storage.wal.marks import (
    How,
    Mark,
    encode_hard_state,
    encode_mark,
    encode_segment,
    encode_truncate,
)
from raft.storage.wal.presence import Presence
from raft.storage.wal.reading import EntryReader
from raft.storage.wal.segments import HEADER_BLOCK_BYTES, Segment

MOST_FRAME_BYTES = 1 << 20
LARGE_FRAME_BYTES = 128 * 1024
"""From this average frame size on, filling a new segment with zeros costs more than it saves."""
LARGE_ENTRY_BYTES = 8 * 1024
"""Large frames of such entries are not kept in the page cache."""
RECENT_FRAMES = 16
REDUCTION = 8
"""Each time that the spare segment is lent, its replacement is smaller by this factor."""
SMALLEST_SPARE_BYTES = 2 * HEADER_BLOCK_BYTES

Save = tuple[int, HardState | None, int | None, int, int, bytes]
"""(ticket, hard state, truncate from, start, end, records): `IStorage.save`'s arguments."""


@frozen
class MarkSave:
    """A queued call of `mark_snapshot`, which records in the log that a snapshot is complete."""

    ticket: int
    index: int
    term: int
    keep_log: bool
    keep_from: int


@define(eq=False)
class _FrameContent:
    """The content of the next frame: hard state, truncation, entries, in this order."""

    start: int
    end: int
    hard_state: HardState | None = None
    truncate_from: int | None = None
    records: list[bytes] = field(factory=list)
    size_bytes: int = 0


@define(eq=False)
class LogWriter:
    """Appends frames to the newest segment of `segment_index`."""

    files: Files
    directory: str
    segment_size_bytes: int
    incarnation: int
    segment_index: SegmentIndex
    spare: Segment | None = None
    """The preallocated segment that is used when the current one is full."""
    offset: int = HEADER_BLOCK_BYTES
    """The offset of the next frame in the newest segment."""
    sequence: int = 0
    """The sequence number of the last frame, counted across all segments."""
    checksum: int = 0
    """The last frame's checksum: the next one is chained to it."""
    sealed: bool = True
    """Whether the log ends with an empty frame, which proves that all before it are durable."""
    full: bool = False
    full_because: str = ""
    sync_count: int = 0
    frame_bytes: float = 0.0
    """A moving average of the size of recent frames."""
    wait_for_space: Callable[[], bool] = field(default=lambda: False)
    """Called when a save needs a new segment and the disk is full. Returns True to retry."""
    lock: Lock = field(factory=Lock)
    reader: EntryReader = field(init=False)
    added_bytes: int = field(default=0, init=False)
    """The number of bytes that encryption adds to a non-empty frame."""
    presence: Presence = field(factory=Presence, init=False)
    _dropped_path: str = field(default="", init=False)
    """The file of a segment that has left the index, until it is deleted."""
    _owes_sync: bool = False
    """Whether the directory still needs an fsync after the deletion of a segment."""
    _preparing: Generator[None, None, Segment] | None = None
    _spare_lock: Lock = field(factory=Lock, init=False)
    may_grow: Callable[[], bool] = field(default=lambda: True, init=False)
    """Whether `tidy` may begin a spare segment. Entries that were accepted get one in any case."""

    def __attrs_post_init__(self) -> None:
        """Create the reader, and arrange for a new segment if the encryption key has changed."""
        self.reader = EntryReader(self.files, self.segment_index)
        writing_id = keys_of(self.files).writing_id
        self.added_bytes = ADDED_BYTES if writing_id else 0
        if self.segment_index.segments and self.segment.key_id != writing_id:
            # A segment uses one key. Treat this one as full, so the next frame starts a new one.
            self.offset = self.segment.size_bytes

    @property
    def segment(self) -> Segment:
        """The segment that is being written."""
        return self.segment_index.segments[-1]

    def watch_files(self, others: list[str]) -> None:
        """Begin to look for the log's files, and for those of the `others` that exist."""
        self.presence.begin(self.segment, others)
        if self.spare is not None:
            # A log without its directory can still go on into a segment that is open.
            segments.open_fd(self.files, self.spare)

    def check_lost(self) -> bool:
        """Check whether the log's files were deleted or moved. Any thread may call this."""
        with self.lock:
            return bool(self.segment_index.segments) and self.presence.check(self.segment)

    def write(self, saves: Iterable[Save]) -> None:
        """Make the saves durable: one frame for all that fit together [RULES D1, E1].

        Raises OSError if the disk failed, in which case nothing may be acknowledged.
        """
        batch = self._batch()
        most = min(MOST_FRAME_BYTES, self.segment_size_bytes // 4)
        for _, hard_state, truncate_from, start, end, records in saves:
            # A truncation must come first in its frame, so that the entries of a frame are
            # consecutive and the preceding term can be looked up among the durable entries.
            if (truncate_from is not None and batch.records) or (
                batch.size_bytes and batch.size_bytes + len(records) > most
            ):
                self._flush(batch)
                batch = self._batch()
            if hard_state is not None:
                batch.hard_state = hard_state
            if truncate_from is not None and truncate_from < batch.end:
                batch.truncate_from = truncate_from
                batch.start = truncate_from
                batch.end = truncate_from
            elif truncate_from is not None and truncate_from > batch.end:
                raise InvariantViolated(
                    f"cannot truncate from entry {truncate_from}: the last one is "
                    f"{batch.end - 1}; this is a bug"
                )
            if start == end:
                continue
            if start != batch.end:
                raise InvariantViolated(
                    f"cannot append entry {start}: the log's next index is {batch.end}; this is a "
                    "bug"
                )
            batch.records.append(records)
            batch.size_bytes += len(records)
            batch.end = end
        self._flush(batch)

    def append(self, save: Save) -> bool:
        """Write and fsync a save that only appends entries, and return True.

        For any other save, return False without writing. The caller then uses `write`.
        """
        _, hard_state, truncate_from, start, end, records = save
        segment_index = self.segment_index
        if hard_state or truncate_from is not None or not segment_index.next_index == start < end:
            return False
        offset = self._write_frame([records], end - start)
        with self.lock:
            segment_index.append(start, end, segment_index.segments[-1], offset, self.offset)
        return True

    def write_mark(self, save: MarkSave) -> None:
        """Durably record that the snapshot in `save` is in effect, in a frame of its own.

        Without `save.keep_log`, this also discards all entries. A snapshot older than the current
        one is ignored. If the current one is marked again on a full disk, the log gives up the
        previous snapshot and the entries since, because an operator has asked for their space.
        """
        before = self.segment_index.mark
        if before is not None and save.index < before.index:
            return
        if not save.keep_log:
            mark = Mark(save.index, save.term, save.index + 1, save.index)
        else:
            previous = 0
            if before is not None:
                is_replaced = before.index < save.index or self.full
                previous = before.index if is_replaced else before.previous
            mark = Mark(save.index, save.term, max(save.keep_from, 1), previous)
        if save.keep_log and save.index >= self.segment_index.next_index:
            raise InvariantViolated(
                f"cannot keep the log after the snapshot up to entry {save.index}: the log ends "
                f"earlier, at entry {self.segment_index.next_index - 1}; this is a bug"
            )
        how = How.KEEP_LOG if save.keep_log else How.DISCARD_LOG
        self._write_frame([encode_mark(mark, how)])
        with self.lock:
            self.segment_index.set_mark(mark, save.keep_log)

    def seal(self) -> None:
        """Write an empty frame, which proves to recovery that the previous frame was durable.

        Nothing is written if the log already ends with one, or if the segment has no space for it.
        """
        free_bytes = self.segment.size_bytes - self.offset
        if not self.sealed and free_bytes >= frames.HEADER_BYTES:
            self._write_frame([])
            self.sealed = True

    def tidy(self) -> bool:
        """Do one step of housekeeping: delete an obsolete segment, or prepare the next one.

        Returns whether more work can be done right away. A full disk is not an error here: it sets
        `full`, and a later call retries [RULES D4].
        """
        if self.check_lost():
            # The files at these paths, if any, may belong to another node.
            return False
        removes = self.segment_index.removable
        try:
            if removes:
                self._remove_oldest()
            elif self.needs_spare:
                if self._preparing is None and not self.may_grow():
                    raise OSError(errno.ENOSPC, "the remaining space is needed for a snapshot")
                with self._spare_lock:
                    self._prepare()
        except MISSING:
            # The directory is being deleted. To stop now could end the last copy of the state.
            return False
        except OSError as error:
            # A failed fsync must never be retried [RULES D3].
            if error.errno not in (NO_DESCRIPTOR if removes else FULL):
                raise
            if error.errno in NO_DESCRIPTOR and self._close_older():
                return True
            self._record_full(error)
            return False
        return self.untidy

    def _record_full(self, error: OSError) -> None:
        self.full = True
        self.full_because = error.strerror or str(error)

    @property
    def needs_spare(self) -> bool:
        """Whether the spare segment is missing, or is the small one that `lending` has left."""
        spare = self.spare
        return spare is None or spare.size_bytes <= self.segment_size_bytes // REDUCTION

    @contextmanager
    def lending(self) -> Iterator[bool]:
        """Give most of the spare segment's space to the state machine, and count as `full`.

        A smaller spare keeps room for votes, and for the next time. After the block, `tidy` brings
        the usual spare back as soon as there is space for it [RULES D4]. The block gets whether the
        spare had its usual size.
        """
        with self._spare_lock:
            was_whole = not self.needs_spare or self._preparing is not None
            self._record_full(OSError(errno.ENOSPC, "the database has needed its space"))
            if self.spare is not None or self._preparing is not None:
                size_bytes = self.spare.size_bytes if self.spare else self.segment_size_bytes
                self._cancel_preparing()
                self._remove_spare()
                self.files.sync_directory(self.directory)
                self._prepare_small(min(size_bytes, self.segment_size_bytes) // REDUCTION)
            yield was_whole

    def _prepare_small(self, size_bytes: int) -> None:
        if size_bytes < SMALLEST_SPARE_BYTES:
            return
        steps = self._steps(size_bytes)
        try:
            while True:
                next(steps)
        except StopIteration as done:
            self.spare = done.value
        except OSError as error:
            if error.errno not in FULL:
                raise

    def _remove_spare(self) -> None:
        spare, self.spare = self.spare, None
        if spare is not None:
            segments.close_fd(self.files, spare)
            self.files.unlink(spare.path)

    def _cancel_preparing(self) -> None:
        steps, self._preparing = self._preparing, None
        if steps is not None:
            steps.close()

    def _close_older(self) -> bool:
        with self.lock:
            return self.reader.close_older()

    @property
    def untidy(self) -> bool:
        """Whether housekeeping is due: a spare segment is missing, or an old one is obsolete."""
        return self.needs_spare or self.segment_index.removable

    @property
    def pressed(self) -> bool:
        """Whether housekeeping is urgent: the segment is half full, or an old one is obsolete."""
        return self.offset > self.segment.size_bytes // 2 or self.segment_index.removable

    def term_at(self, index: int) -> int:
        """Return the term of durable entry `index`, or of the one before the first."""
        with self.lock:
            return self.reader.term_at(index)

    def roll(self, size_bytes: int) -> None:
        """Switch to the spare segment, and make sure that a body of `size_bytes` fits into it.

        If there is no spare, or it is too small, this may block while the disk is full. The
        segment's first frame is written too, with the hard state and the latest snapshot mark.
        """
        opening = self._opening()
        needed_bytes = HEADER_BLOCK_BYTES + 2 * frames.HEADER_BYTES + self.added_bytes
        needed_bytes += sum(map(len, opening)) + size_bytes
        while True:
            with self._spare_lock:
                try:
                    spare = self._spare_for(needed_bytes)
                except OSError as error:
                    if error.errno not in NO_SPACE and not isinstance(error, MISSING):
                        raise
                    self._record_full(lack := error)
                else:
                    self._begin(spare, needed_bytes, opening)
                    return
            if not self.wait_for_space():
                raise lack

    def _opening(self) -> list[bytes]:
        """Return the body of the next segment's first frame."""
        term = self.term_at(self.segment_index.next_index - 1)
        opening = [
            encode_segment(self.segment_index.next_index, term),
            encode_hard_state(self.segment_index.hard_state),
        ]
        if self.segment_index.mark is not None:
            opening.append(encode_mark(self.segment_index.mark, How.REPEATED))
        return opening

    def _spare_for(self, size_bytes: int) -> Segment:
        """Return the spare segment, once it exists and has the disk space for `size_bytes`."""
        while (spare := self.spare) is None:
            self._prepare()
        # An unfinished replacement of a small spare has its number, and would overwrite it.
        self._cancel_preparing()
        segments.claim(self.files, spare, size_bytes)
        return spare

    def _begin(self, spare: Segment, size_bytes: int, opening: list[bytes]) -> None:
        # Later checks look at the next segment, and would miss that this one was just deleted.
        self.check_lost()
        segments.extend(self.files, spare, size_bytes)
        with self.lock:
            if self.segment_index.segments:
                self.reader.retire(self.segment)
            self.segment_index.open_segment(spare)
        self.spare = None
        self.offset = HEADER_BLOCK_BYTES
        self._write_frame(opening)

    def close(self) -> None:
        """Close all files; remove the segment that was being prepared."""
        with self._spare_lock, self.lock:
            self._cancel_preparing()
            for segment in self.segment_index.segments:
                self.reader.close(segment)
            if self.spare is not None:
                segments.close_fd(self.files, self.spare)

    def failed(self, error: BaseException) -> BaseException:
        """Convert `error`, which stopped the writer, into the error to report to the node."""
        if not isinstance(error, OSError):
            return error
        path = (
            self.segment_index.segments[-1].path if self.segment_index.segments else self.directory
        )
        reported = failure(path, error, "writing the log")
        return reported if isinstance(reported, StorageFailed) else StorageFailed(*reported.args)

    def _batch(self) -> _FrameContent:
        return _FrameContent(self.segment_index.next_index, self.segment_index.next_index)

    def _flush(self, batch: _FrameContent) -> None:
        body: list[bytes] = []
        hard_state, truncate_from = batch.hard_state, batch.truncate_from
        term = 0
        if hard_state is not None and hard_state != self.segment_index.hard_state:
            body.append(encode_hard_state(hard_state))
        if truncate_from is not None:
            if truncate_from < self.segment_index.first:
                raise InvariantViolated(
                    f"cannot truncate from entry {truncate_from}: the log starts at entry "
                    f"{self.segment_index.first}; this is a bug"
                )
            term = self.term_at(truncate_from - 1)
            body.append(encode_truncate(truncate_from, term))
        body += batch.records
        if not body:
            return
        offset = self._write_frame(body, batch.end - batch.start)
        with self.lock:
            if hard_state is not None:
                self.segment_index.hard_state = hard_state
            if truncate_from is not None:
                self.segment_index.truncate(truncate_from, term)
            if batch.records:
                self.segment_index.append(batch.start, batch.end, self.segment, offset, self.offset)

    def _write_frame(self, body: list[bytes], entry_count: int = 0) -> int:
        """Write and sync one frame; return its offset in the newest segment.

        If the frame does not fit into the current segment, the next one is begun first.
        """
        size_bytes = frames.HEADER_BYTES + sum(map(len, body)) + (self.added_bytes if body else 0)
        if self.offset + size_bytes > self.segment_index.segments[-1].size_bytes:
            self.roll(size_bytes)
        segment, offset = self.segment_index.segments[-1], self.offset
        if segment.cipher is not None and body:
            body = [segment.cipher.encrypt(self.sequence + 1, b"".join(body))]
        header, checksum = frames.encode_header(
            segment.id, self.sequence + 1, self.checksum, body, is_plain=segment.cipher is None
        )
        fd = segment.fd or segments.open_fd(self.files, segment)
        chunks = [header, *body]
        if len(body) != 1 or self.files.pwrite_synced(fd, chunks, offset) != size_bytes:
            write_all(self.files, fd, chunks, offset)
            sync(self.files, fd)
        if size_bytes >= LARGE_FRAME_BYTES and size_bytes >= entry_count * LARGE_ENTRY_BYTES:
            # The next frame can then reuse these pages, which costs far less than new ones. The
            # node has recent entries in its own cache.
            drop_cached(self.files, fd, offset, size_bytes)
        self.sync_count += 1
        self.frame_bytes += (size_bytes - self.frame_bytes) / RECENT_FRAMES
        self.sequence += 1
        self.checksum = checksum
        self.offset = offset + size_bytes
        self.sealed = False
        return offset

    def _prepare(self) -> None:
        if self.presence.is_lost:
            raise FileNotFoundError(errno.ENOENT, "it was deleted or moved", self.directory)
        if self._preparing is None:
            self._preparing = self._steps(self.segment_size_bytes)
        try:
            next(self._preparing)
        except StopIteration as done:
            self.spare = done.value
            self._preparing = None
            self.full = False
        except OSError:
            self._preparing = None
            raise

    def _steps(self, size_bytes: int) -> Generator[None, None, Segment]:
        return segments.prepare(
            self.files,
            self.directory,
            self.segment.number + 1 if self.segment_index.segments else 1,
            size_bytes,
            self.incarnation,
            self.frame_bytes < LARGE_FRAME_BYTES,
            # If a later step failed, a small spare would refer to a file that was replaced.
            self._remove_spare,
        )

    def _remove_oldest(self) -> None:
        if self._owes_sync:
            self._sync_removal()
        if not self._dropped_path:
            oldest, kept = self.segment_index.segments[:2]
            term = self.term_at(max(kept.start, self.segment_index.first) - 1)
            with self.lock:
                self.segment_index.drop_segment(term)
                self.reader.close(oldest)
            self._dropped_path = oldest.path
        # Delete one file at a time, oldest first: a crash must never leave a gap in the segments.
        try:
            self.files.unlink(self._dropped_path)
        except MISSING:
            # A directory that was moved may come back with this file.
            if self.check_lost():
                raise
        self._dropped_path = ""
        self._owes_sync = True
        self._sync_removal()

    def _sync_removal(self) -> None:
        self.files.sync_directory(self.directory)
        self._owes_sync = False
