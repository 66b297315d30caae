"""Log repair: the intact entries are kept, and the leader sends the rest again [RULES D1].

A node whose log is damaged in the middle has acknowledged entries that it no longer has, and that
may have been committed on the strength of its acknowledgement. It can still continue if three
things are known for certain: the (term, index) of its last entry; its term and vote; and a state of
its log from before the damage. `raft.storage.repair.plan` determines them, or refuses. The node
then votes as though it still had that last entry, does not campaign, and fetches entries from a
leader until its log is as long as before. It votes for the same candidates as it would have without
the damage, because only the last entry of a voter's log matters in an election.

The planned changes are first written atomically to the file `repair`. The next process that opens
the directory completes them, and each step is idempotent. Damaged segments are never deleted. They
are renamed, and remain available for inspection.

Format:

`repair` is one JSON object:

    format_version  1
    state           moving, writing, fetching or done
    has_hard_state  whether `current_term` and `voted_for` are to be written
    last_term       term and index of the last entry that the log had, or 0
    last_index
    snapshot_index  the snapshot after which the log begins again, or 0
    snapshot_term
    names           the segments that were moved away
    suffix          what was appended to their names
    damages         what was damaged, as text
    begun_at        in seconds since 1970
    checksum        CRC-32 of the object without line breaks and with an empty checksum, as 8
                    hexadecimal digits
"""

from __future__ import annotations

import os
from typing import Final

import msgspec
from attrs import evolve, frozen
from twisted.logger import Logger
from zlib_ng.zlib_ng import crc32

from raft.core.outputs import HardState
from raft.errors import BadConfiguration, StorageDamaged
from raft.runtime.defaults import SEGMENT_SIZE_BYTES
from raft.storage.files import Files, read_file, replace_file
from raft.storage.remedy import REPLACE_NODE
from raft.storage.wal.recovery import LogRecovery
from raft.storage.wal.writer import MarkSave

_log = Logger(namespace="raft.storage")

REPAIR_NAME: Final = "repair"
FORMAT_VERSION: Final = 1
MOST_BYTES: Final = 1 << 20

MOVING, WRITING, FETCHING, DONE = "moving", "writing", "fetching", "done"


@frozen
class Repair:
    """The current or most recent repair of a damaged log.

    Attributes:
        state: "moving" damaged segments aside, "writing" the term, vote and snapshot mark back,
            "fetching" entries from the leader, or "done".
        hard_state: the node's term and vote before the damage; None if the log still has them.
        last: (term, index) of the last entry that the log had; zeros if nothing is lost.
        snapshot: (index, term) of the snapshot after which the log begins again; zeros for none.
        names: the file names of the segments that are moved aside.
        suffix: what is appended to those names.
        damages: descriptions of the damage, for operators.
        begun_at: when the repair began, in seconds since 1970.
    """

    state: str
    hard_state: HardState | None
    last: tuple[int, int]
    snapshot: tuple[int, int]
    names: tuple[str, ...]
    suffix: str
    damages: tuple[str, ...]
    begun_at: int

    @property
    def set_aside(self) -> tuple[str, ...]:
        """The names of the damaged segments after they have been moved aside."""
        return tuple(name + self.suffix for name in self.names)


class _VersionForm(msgspec.Struct):
    format_version: int


class _RepairForm(msgspec.Struct, forbid_unknown_fields=True):
    format_version: int
    state: str
    has_hard_state: bool
    current_term: int
    voted_for: str | None
    last_term: int
    last_index: int
    snapshot_index: int
    snapshot_term: int
    names: tuple[str, ...]
    suffix: str
    damages: tuple[str, ...]
    begun_at: int
    checksum: str = ""


def encode_repair(repair: Repair) -> bytes:
    """Return the file's bytes: one JSON object, for operators to read."""
    vote = repair.hard_state or HardState()
    form = _RepairForm(
        FORMAT_VERSION,
        repair.state,
        repair.hard_state is not None,
        vote.current_term,
        vote.voted_for,
        *repair.last,
        *repair.snapshot,
        repair.names,
        repair.suffix,
        repair.damages,
        repair.begun_at,
    )
    form.checksum = _checksum(form)
    return msgspec.json.format(msgspec.json.encode(form), indent=2) + b"\n"


def decode_repair(content: bytes, path: str) -> Repair:
    """Return the repair in a file's bytes.

    Raises BadConfiguration for a newer format, StorageDamaged for anything else.
    """
    try:
        version = msgspec.json.decode(content, type=_VersionForm).format_version
        if version > FORMAT_VERSION:
            raise BadConfiguration(
                f"{path} has format {version}, but this release supports only up to "
                f"{FORMAT_VERSION}: start the node with the newer version that wrote it"
            )
        form = msgspec.json.decode(content, type=_RepairForm)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise _damaged(path, str(error)) from error
    found, form.checksum = form.checksum, ""
    if found != _checksum(form) or form.state not in (MOVING, WRITING, FETCHING, DONE):
        raise _damaged(
            path, "its checksum does not match its content, or it names an unknown phase"
        )
    hard_state = HardState(form.current_term, form.voted_for) if form.has_hard_state else None
    return Repair(
        form.state,
        hard_state,
        (form.last_term, form.last_index),
        (form.snapshot_index, form.snapshot_term),
        form.names,
        form.suffix,
        form.damages,
        form.begun_at,
    )


def _checksum(form: _RepairForm) -> str:
    return f"{crc32(msgspec.json.encode(form)):08x}"


def _damaged(path: str, reason: str) -> StorageDamaged:
    return StorageDamaged(
        path,
        0,
        f"the record of a repair is unusable: {reason}; {REPLACE_NODE}",
    )


def begin(files: Files, directory: str, repair: Repair) -> None:
    """Durably write `repair` to the directory's repair file, replacing its content. Blocks.

    No segment is changed. `finish` carries out the steps that remain.
    """
    replace_file(files, directory, REPAIR_NAME, encode_repair(repair))


def load(files: Files, directory: str) -> Repair | None:
    """Return the current or most recent repair of a directory, or None if there never was one.

    Raises:
        BadConfiguration: a newer version of this library wrote it.
        StorageDamaged: it is unreadable.
        OSError: an I/O error occurred.
    """
    path = os.path.join(directory, REPAIR_NAME)
    if (content := read_file(files, path, MOST_BYTES)) is None:
        return None
    return decode_repair(content, path)


def finish(
    files: Files,
    directory: str,
    incarnation: str,
    segment_size_bytes: int = SEGMENT_SIZE_BYTES,
) -> Repair | None:
    """Complete the local steps of a pending repair, if any; return the latest repair. Blocks.

    The caller holds the directory's lock, and has not opened the log yet.

    Raises:
        BadConfiguration, StorageDamaged: the node cannot start with these files.
        OSError: an I/O error occurred. The call can be repeated once the disk works again.
    """
    repair = load(files, directory)
    if repair is None or repair.state in (FETCHING, DONE):
        return repair
    # The directory entry may be visible but not yet durable, so fsync before continuing.
    files.sync_directory(directory)
    if repair.state == MOVING:
        there = set(files.names(directory))
        for name in repair.names:
            if name in there:
                path = os.path.join(directory, name)
                files.rename(path, path + repair.suffix)
        files.sync_directory(directory)
        after = FETCHING if repair.last > (0, 0) else DONE
        repair = _advance(files, directory, repair, WRITING if repair.hard_state else after)
    if repair.state == WRITING:
        owner = int(incarnation, 16) if incarnation else 0
        _write(files, directory, repair, owner, segment_size_bytes)
        repair = _advance(files, directory, repair, FETCHING)
    return repair


def _advance(files: Files, directory: str, repair: Repair, state: str) -> Repair:
    _log.info(
        "{path}: the repair of the log has reached the phase '{state}'", path=directory, state=state
    )
    repair = evolve(repair, state=state)
    begin(files, directory, repair)
    return repair


def _write(
    files: Files, directory: str, repair: Repair, incarnation: int, segment_size_bytes: int
) -> None:
    """Write the term, vote and snapshot mark into the remaining log, unless it has them."""
    writer = LogRecovery(files, directory, segment_size_bytes, incarnation).run()
    try:
        next_index, mark = writer.segment_index.next_index, writer.segment_index.mark
        writer.write([(1, repair.hard_state, None, next_index, next_index, b"")])
        index, term = repair.snapshot
        if index and (mark is None or mark.index < index):
            writer.write_mark(MarkSave(2, index, term, False, index + 1))
        writer.seal()
    finally:
        writer.close()


def end(files: Files, directory: str, repair: Repair) -> Repair:
    """Durably record that the log is complete again; return the updated repair. Blocks."""
    return _advance(files, directory, repair, DONE)
