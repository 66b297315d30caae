"""Salvage of a damaged log: reading every intact frame, on both sides of the damage.

Recovery stops at the first damage. Salvage continues past it, changes nothing, and reports three
things: where the damage is, which entries are intact, and whether the end of the log and the last
term and vote are still certain. A valid frame proves that all frames before it were durable, so the
last one shows how far the log had got, even if earlier frames are damaged [RULES D1].

After damage, each fact is unknown until a later frame states it again. The index is restored by the
next entry, truncation or segment record. The term and vote are restored by the next hard state
record, with which every segment begins.
"""

from __future__ import annotations

import os

from attrs import define, field, frozen

from raft.core.configuration import Configuration
from raft.core.outputs import HardState
from raft.errors import StorageDamaged
from raft.formats.encryption import FileCipher, NotAuthentic
from raft.formats.records import LOCAL_KINDS, BadRecord, Kind, Record, decode, decode_configuration
from raft.storage.files import Files, read_all
from raft.storage.wal import frames, segments
from raft.storage.wal.frames import Frame
from raft.storage.wal.marks import How, Mark, decode_hard_state, decode_mark
from raft.storage.wal.segments import HEADER_BLOCK_BYTES


@frozen
class Damage:
    """A position in a file at which the data has changed since it was written."""

    path: str
    offset: int
    reason: str

    def __str__(self) -> str:
        """Describe the damage for an operator."""
        return f"{self.path}, byte {self.offset}: {self.reason}"


@frozen
class Stretch:
    """A run of intact entries [start, end), the last of which has the term `last_term`."""

    start: int
    end: int
    last_term: int


@frozen
class Salvaged:
    """The readable content of a directory's log.

    Attributes:
        damages: where it is damaged, in the order of the log.
        stretches: the runs of intact entries, in order.
        hard_state: the last term and vote; None if they cannot be known.
        last: (term, index) of the last entry that the log held; None if that is unknown.
        marks: all snapshot marks that can be read, oldest first.
        configurations: the readable configuration entries, with their indexes.
        names: the file names of all segments, oldest first. `damaged_names` has the damaged ones.
    """

    damages: tuple[Damage, ...]
    stretches: tuple[Stretch, ...]
    hard_state: HardState | None
    last: tuple[int, int] | None
    marks: tuple[Mark, ...]
    configurations: tuple[tuple[int, Configuration], ...]
    names: tuple[str, ...]
    damaged_names: tuple[str, ...]

    @property
    def before(self) -> tuple[str, ...]:
        """The segments before the first damaged one."""
        first = min(self.damaged_names, default="")
        return tuple(name for name in self.names if name < first) if first else self.names

    @property
    def behind(self) -> tuple[str, ...]:
        """The segments after the last damaged one."""
        last = max(self.damaged_names, default="")
        return tuple(name for name in self.names if name > last)


def salvage(files: Files, directory: str, incarnation: int = 0) -> Salvaged:
    """Read all segments of `directory`, past every damage; change nothing. Blocks.

    Raises:
        BadConfiguration: a newer version of this library wrote it.
        OSError: an I/O error occurred.
    """
    return _Salvage(files, directory, incarnation).run()


@define(eq=False)
class _Salvage:
    files: Files
    directory: str
    incarnation: int
    damages: list[Damage] = field(factory=list)
    damaged: set[str] = field(factory=set)
    stretches: list[Stretch] = field(factory=list)
    marks: list[Mark] = field(factory=list)
    configurations: list[tuple[int, Configuration]] = field(factory=list)
    hard_state: HardState | None = None
    next_index: int | None = None
    last_term: int = 0
    _broken: bool = False
    """Whether data has been lost since the last readable entry."""
    _cipher: FileCipher | None = None
    _sequence: int = 0
    _checksum: int = 0
    _end: tuple[str, int] = ("", 0)
    """The path and offset at which the last intact frame ended."""

    def run(self) -> Salvaged:
        names = self.files.names(self.directory)
        found = {number: name for name in names if (number := segments.number_of(name)) is not None}
        if found:
            for number in range(min(found), max(found) + 1):
                self._read(number, os.path.join(self.directory, segments.name(number)), found)
        last = None
        if self.next_index is not None:
            last = (self.last_term, self.next_index - 1)
        hard_state = self.hard_state
        if hard_state is not None and last is not None and last[0] > hard_state.current_term:
            hard_state = None
        return Salvaged(
            tuple(self.damages),
            tuple(self.stretches),
            hard_state,
            last,
            tuple(self.marks),
            tuple(self.configurations),
            tuple(found[number] for number in sorted(found)),
            tuple(sorted(self.damaged)),
        )

    def _read(self, number: int, path: str, found: dict[int, str]) -> None:
        if number not in found:
            self._damage(path, 0, "the segment is missing")
            return
        fd = self.files.open(path)
        try:
            content = read_all(self.files, fd, self.files.size(fd), 0)
        finally:
            self.files.close(fd)
        head = content[: segments.HEADER.size]
        try:
            id = segments.decode_header(head, path, number, self.incarnation, len(content))
            self._cipher = segments.cipher_of(self.files, content, path)
        except StorageDamaged as error:
            self._damage(path, error.offset, str(error.args[-1]).partition(";")[0])
            return
        before = self._end
        self._read_frames(path, content, id)
        is_newest = number == max(found)
        if self._end == before and not (is_newest and (before[0] or number == 1)):
            self._damage(path, HEADER_BLOCK_BYTES, "the segment's first frame is damaged")

    def _read_frames(self, path: str, content: bytes, id: int) -> None:
        view = memoryview(content)
        offset = HEADER_BLOCK_BYTES
        while True:
            frame = frames.find(view, offset, id)
            if frame is None:
                following = frames.successor(content, offset, id, self._sequence + 1)
                if following is None:
                    return
                self._damage(path, offset, "the frame here is damaged")
                offset = following
                continue
            if self._follows(path, offset, frame):
                self._take(path, offset, frame, content)
                self._sequence, self._checksum = frame.sequence, frame.checksum
                self._end = (path, frame.end)
            offset = frame.end

    def _follows(self, path: str, offset: int, frame: Frame) -> bool:
        """Return False if `frame` repeats an earlier sequence number, and so must be ignored.

        Both a repeated frame and a gap before the frame are recorded as damage.
        """
        if not self._end[0] and not self._broken:
            # Earlier segments were deleted because they were no longer needed.
            return True
        if frame.sequence <= self._sequence:
            self._damage(path, offset, f"frame {frame.sequence} appears here a second time")
            return False
        chained = frame.sequence == self._sequence + 1 and frame.previous == self._checksum
        if not chained and not self._broken:
            where = self._end
            self._damage(*where, f"what followed here is lost, up to frame {frame.sequence}")
        return True

    def _damage(self, path: str, offset: int, reason: str) -> None:
        """Record damage, and forget the index and hard state until a later frame states them."""
        self.damages.append(Damage(path, offset, reason))
        self.damaged.add(os.path.basename(path))
        self._broken = True
        self.hard_state = self.next_index = None

    def _take(self, path: str, offset: int, frame: Frame, content: bytes) -> None:
        try:
            records = list(decode(frames.plain_body(content, frame, self._cipher)))
            for record in records:
                self._take_record(record)
        except (BadRecord, NotAuthentic, UnicodeDecodeError) as error:
            self._damage(path, offset, f"the frame's content is invalid: {error}")
            return
        self._broken = False

    def _take_record(self, record: Record) -> None:
        if record.kind == Kind.HARD_STATE:
            self.hard_state = decode_hard_state(record)
        elif record.kind == Kind.SEGMENT:
            if self.next_index is None:
                self._continue_at(record.index, record.term)
        elif record.kind == Kind.TRUNCATE:
            self._continue_at(record.index, record.term)
        elif record.kind == Kind.SNAPSHOT:
            mark, how = decode_mark(record)
            if not self.marks or self.marks[-1] != mark:
                self.marks.append(mark)
            if how is How.DISCARD_LOG:
                self._continue_at(1, 0)
                self._continue_at(mark.index + 1, mark.term)
        elif record.kind < LOCAL_KINDS:
            self._take_entry(record)
        else:
            raise BadRecord(0, f"kind {record.kind} is unknown")

    def _take_entry(self, record: Record) -> None:
        index, term = record.index, record.term
        if self.next_index is None:
            self._continue_at(index, 0)
        elif index != self.next_index:
            raise BadRecord(0, f"entry {index} where {self.next_index} must follow")
        last = self.stretches[-1] if self.stretches else None
        if last is not None and last.end == index and not self._broken:
            self.stretches[-1] = Stretch(last.start, index + 1, term)
        else:
            self.stretches.append(Stretch(index, index + 1, term))
            self._broken = False
        if record.kind == Kind.CONFIGURATION:
            self.configurations.append((index, decode_configuration(record.payload)))
        self.next_index, self.last_term = index + 1, term

    def _continue_at(self, index: int, prev_term: int) -> None:
        """Set the next index to `index`, and drop what was collected from there on."""
        while self.stretches and self.stretches[-1].start >= index:
            self.stretches.pop()
        if self.stretches and self.stretches[-1].end > index:
            last = self.stretches[-1]
            self.stretches[-1] = Stretch(last.start, index, prev_term)
        self.configurations = [each for each in self.configurations if each[0] < index]
        self.next_index, self.last_term = index, prev_term
