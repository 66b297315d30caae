r"""The crash-safe conversion of a surviving node into the sole member of a recovered cluster.

After a majority is permanently lost, `raft.storage.repair.disaster` plans the recovery. It changes
both the log and the identity of the survivor's data directory, and a crash could occur between the
two. So both changes are first written atomically to one file. From then on the directory belongs to
the new cluster, and the next process that opens it completes the remaining steps. Each step is
idempotent.

Format:

`survivor.pending` holds the changes of a recovery until they are made. It is little-endian:

    magic        8 bytes  b"RAFTSRV\n"
    version      u32      1
    checksum     u32      CRC-32 of magic, version and all that follows
    incarnation  u64      of the data directory
    term         u64      the new current term
    start        u64      the index of the first record
    identity     u32      length of the identity file's new content, which comes next
    records      the records that go to the end of the log, in one frame

The new cluster id is the cluster's original id, followed by `+` and 8 random hexadecimal digits.
"""

from __future__ import annotations

import contextlib
import os
import struct
from typing import Final

from attrs import frozen
from zlib_ng.zlib_ng import crc32

from raft.core.outputs import HardState
from raft.errors import BadConfiguration, InvariantViolated, StorageDamaged
from raft.formats.records import decode
from raft.runtime.defaults import SEGMENT_SIZE_BYTES
from raft.storage.files import Files, read_file, replace_file
from raft.storage.wal.recovery import LogRecovery
from raft.storage.wal.writer import LogWriter

PENDING_NAME: Final = "survivor.pending"
IDENTITY_NAME: Final = "identity"
MOST_BYTES: Final = 1 << 24
FORMAT_VERSION: Final = 1
MAGIC: Final = b"RAFTSRV\n"
_HEAD: Final = struct.Struct("<8sII")
_BODY: Final = struct.Struct("<QQQI")


@frozen
class PendingRecovery:
    """A pending recovery: the new identity file, and the records to append from index `start`."""

    incarnation: int
    term: int
    start: int
    identity: bytes
    records: bytes


def encode_pending(pending: PendingRecovery) -> bytes:
    """Return the content of the file `survivor.pending`."""
    body = _BODY.pack(pending.incarnation, pending.term, pending.start, len(pending.identity))
    body += pending.identity + pending.records
    versioned = MAGIC + FORMAT_VERSION.to_bytes(4, "little")
    return versioned + crc32(body, crc32(versioned)).to_bytes(4, "little") + body


def decode_pending(content: bytes, path: str) -> PendingRecovery:
    """Decode the content of the file `survivor.pending`.

    Raises:
        BadConfiguration: a newer release wrote it.
        StorageDamaged: the file is damaged.
    """
    if len(content) < _HEAD.size + _BODY.size or content[:8] != MAGIC:
        raise _damaged(path)
    _, version, checksum = _HEAD.unpack_from(content)
    if version > FORMAT_VERSION:
        raise BadConfiguration(
            f"{path} has format {version}, but this release supports only up to {FORMAT_VERSION}: "
            "use the newer version that wrote it"
        )
    body = content[_HEAD.size :]
    if crc32(body, crc32(content[:12])) != checksum:
        raise _damaged(path)
    incarnation, term, start, length = _BODY.unpack_from(body)
    identity_end = _BODY.size + length
    return PendingRecovery(
        incarnation, term, start, body[_BODY.size : identity_end], body[identity_end:]
    )


def _damaged(path: str) -> StorageDamaged:
    return StorageDamaged(
        path,
        0,
        "the file that records a pending disaster recovery is damaged; restore the directory, or "
        "recover another node",
    )


def begin(files: Files, directory: str, pending: PendingRecovery) -> None:
    """Durably write `survivor.pending`, which commits the directory to the recovered cluster.

    This cannot be undone. `finish` then changes the log and the identity. Blocks.
    """
    replace_file(files, directory, PENDING_NAME, encode_pending(pending))


def is_pending(files: Files, directory: str) -> bool:
    """Return whether a recovery was begun in `directory` and is not finished."""
    return PENDING_NAME in files.names(directory)


def finish(files: Files, directory: str) -> bool:
    """Complete a pending recovery; return whether there was one. Blocks.

    The caller holds the directory's lock.

    Raises:
        StorageDamaged: the file or the log is damaged.
        OSError: an I/O error occurred. The call can be repeated once the disk works again.
    """
    path = os.path.join(directory, PENDING_NAME)
    with contextlib.suppress(FileNotFoundError):
        files.unlink(path + ".tmp")
    if (content := read_file(files, path, MOST_BYTES)) is None:
        return False
    # The directory entry may be visible but not yet durable, so fsync before continuing.
    files.sync_directory(directory)
    pending = decode_pending(content, path)
    writer = LogRecovery(files, directory, SEGMENT_SIZE_BYTES, pending.incarnation).run()
    try:
        _append(writer, pending)
    finally:
        writer.close()
    replace_file(files, directory, IDENTITY_NAME, pending.identity)
    files.unlink(path)
    files.sync_directory(directory)
    return True


def _append(writer: LogWriter, pending: PendingRecovery) -> None:
    """Append the records in a single frame, unless an earlier attempt has done so."""
    end = pending.start + sum(1 for _ in decode(pending.records))
    next_index = writer.segment_index.next_index
    if next_index == pending.start:
        hard_state = HardState(pending.term)
        writer.write([(1, hard_state, None, pending.start, end, pending.records)])
        writer.seal()
    elif next_index != end or writer.segment_index.hard_state.current_term != pending.term:
        raise InvariantViolated(
            f"{writer.directory}: the pending recovery must append entries {pending.start} to "
            f"{end - 1}, but the log's last entry is {next_index - 1} or its term differs"
        )
