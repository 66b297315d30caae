r"""Segments, the files of the log: their names, their headers and their preallocation.

A segment file `log-<number>.wal` is created under a temporary name, preallocated, given its header,
fsynced and only then renamed, so it is always complete under its final name. Writing a frame
therefore never changes the size of a file, which makes the fsync cheaper. Filling the file with
zeros beforehand makes the fsync of a small frame cheaper still, by a third or more. For large
frames it would only double what the disk writes, so the space is then just allocated. Either way,
unused space reads as zeros. Old segments are never recycled, because stale frames after the last
one would hide damage.

Format:

A segment `log-<number>.wal` has a header in a 512-byte block of its own, then frames, and then
zeros. The header is little-endian:

    magic        8 bytes  b"RAFTLOG\n"
    version      u32      of the format
    checksum     u32      CRC-32 of magic, version and all that follows in the header
    id           u64      random; repeated in each of its frames
    number       u64      as in the name; consecutive
    incarnation  u64      of the data directory
    size         u64      in bytes, at least: a shorter file has lost its end

These 48 bytes keep their layout in all versions, so that a node can report the version of a newer
file.
"""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import struct
from collections.abc import Callable, Generator

from attrs import define, field
from zlib_ng.zlib_ng import crc32

from raft.errors import BadConfiguration, StorageDamaged
from raft.formats.encryption import ENCRYPTED, NOTE_BYTES, FileCipher, NotAuthentic
from raft.storage.files import Files, keys_of, sync, write_all
from raft.storage.remedy import REPLACE_NODE

FORMAT_VERSION = 1
MAGIC = b"RAFTLOG\n"
HEADER = struct.Struct("<8sIIQQQQ")
FILL_BYTES = 64 << 10
"""The size of each write of zeros.

Linux may cache a larger write as one large page, and every fsync then examines all blocks of that
page.
"""
HEADER_BLOCK_BYTES = 512
TEMPORARY_NAME = "log-next.tmp"
ZEROS = bytes(1 << 20)
_NAME = re.compile(r"log-(\d{20})\.wal")


@define(eq=False)
class Segment:
    """One segment file.

    `fd` is None while the file is closed. Only the current segment, the spare and the most recently
    read ones are open. `start` is the index of the first entry that this segment or a later one may
    hold; the live entries of earlier segments all have lower indexes.
    """

    number: int
    id: int
    path: str
    fd: int | None
    size_bytes: int
    start: int = field(default=1)
    cipher: FileCipher | None = None

    @property
    def key_id(self) -> str:
        """The id of the key that encrypts the segment, or "" if it is not encrypted."""
        return self.cipher.key_id if self.cipher else ""


def name(number: int) -> str:
    """Return the file name of segment `number`."""
    return f"log-{number:020}.wal"


def number_of(filename: str) -> int | None:
    """Return the segment number in a file name, or None if it is not a segment."""
    matched = _NAME.fullmatch(filename)
    return int(matched[1]) if matched else None


def encode_header(
    segment_id: int,
    number: int,
    incarnation: int,
    size_bytes: int,
    cipher: FileCipher | None = None,
) -> bytes:
    """Return a segment's header, without the padding that fills its block."""
    ids = struct.pack("<QQQQ", segment_id, number, incarnation, size_bytes)
    versioned = MAGIC + (FORMAT_VERSION | (ENCRYPTED if cipher else 0)).to_bytes(4, "little")
    note = cipher.note if cipher else b""
    return versioned + crc32(ids, crc32(versioned)).to_bytes(4, "little") + ids + note


def decode_header(content: bytes, path: str, number: int, incarnation: int, size_bytes: int) -> int:
    """Verify a segment's header, and its file's size, and return the segment's id.

    Raises:
        StorageDamaged: the file is truncated, or its header is damaged or belongs to another
            segment or data directory.
        BadConfiguration: it was written by a newer version of this library.
    """
    if len(content) < HEADER.size:
        raise StorageDamaged(path, 0, f"the segment is cut short within its header; {REPLACE_NODE}")
    magic, version, checksum, segment_id, found_number, owner, least = HEADER.unpack_from(content)
    if magic != MAGIC or crc32(content[16 : HEADER.size], crc32(content[:12])) != checksum:
        raise StorageDamaged(path, 0, f"the segment's header is damaged; {REPLACE_NODE}")
    if version & ~ENCRYPTED > FORMAT_VERSION:
        raise BadConfiguration(
            f"{path} has log format {version & ~ENCRYPTED}, but this release supports only up to "
            f"{FORMAT_VERSION}: start the node with the newer version that wrote it"
        )
    if found_number != number:
        raise StorageDamaged(
            path,
            0,
            (
                f"the file's name says segment {number}, but its header says {found_number}; "
                f"{REPLACE_NODE}"
            ),
        )
    if incarnation and owner and owner != incarnation:
        raise StorageDamaged(
            path, 0, f"the segment belongs to another data directory ({owner:016x}); {REPLACE_NODE}"
        )
    if size_bytes < least:
        raise StorageDamaged(
            path, size_bytes, f"the segment is cut short: it had {least} bytes; {REPLACE_NODE}"
        )
    return int(segment_id)


def cipher_of(files: Files, content: bytes, path: str) -> FileCipher | None:
    """Return the cipher of a segment whose header is verified, or None if it is plain.

    Raises:
        StorageDamaged: the encryption metadata in the header is damaged.
        BadConfiguration: its key is missing.
    """
    if not HEADER.unpack_from(content)[1] & ENCRYPTED:
        return None
    note = content[HEADER.size : HEADER.size + NOTE_BYTES]
    try:
        return FileCipher.noted(keys_of(files), MAGIC, note, path)
    except NotAuthentic as error:
        raise StorageDamaged(path, HEADER.size, f"{error}; restore the file") from error


def prepare(
    files: Files,
    directory: str,
    number: int,
    size_bytes: int,
    incarnation: int,
    fills: bool = True,
    before_rename: Callable[[], object] = lambda: None,
) -> Generator[None, None, Segment]:
    """Create segment `number` in steps, as a generator that returns the open segment.

    Each step costs about as much as writing one MiB. A full disk is detected here, before anything
    depends on the space [RULES D4]. If a step fails, the file is removed. Without `fills`, zeros
    are written only if the file system cannot preallocate space. `before_rename` is called once
    the file is complete, and can remove an earlier file of its name.
    """
    temporary = os.path.join(directory, TEMPORARY_NAME)
    path = os.path.join(directory, name(number))
    with contextlib.suppress(FileNotFoundError):
        files.unlink(temporary)
    fd = files.open(temporary, create=True)
    try:
        files.allocate(fd, 0, size_bytes)
        claimed = 0 if fills else files.size(fd)
        for offset in range(claimed, size_bytes, len(ZEROS)):
            yield
            zeros = ZEROS[: size_bytes - offset]
            for at in range(0, len(zeros), FILL_BYTES):
                write_all(files, fd, [zeros[at : at + FILL_BYTES]], offset + at)
            sync(files, fd)
        segment_id = secrets.randbits(64) or 1
        cipher = FileCipher.new(keys_of(files), MAGIC)
        header = encode_header(segment_id, number, incarnation, size_bytes, cipher)
        write_all(files, fd, [header], 0)
        sync(files, fd)
        before_rename()
        files.rename(temporary, path)
        files.sync_directory(directory)
    except BaseException:
        files.close(fd)
        with contextlib.suppress(OSError):
            files.unlink(temporary)
        raise
    return Segment(number, segment_id, path, fd, size_bytes, cipher=cipher)


def claim(files: Files, segment: Segment, size_bytes: int) -> None:
    """Take the disk space that `extend` needs. Unlike an fsync, this may be retried [RULES D3]."""
    grow = size_bytes - segment.size_bytes
    if grow > 0:
        fd = open_fd(files, segment)
        files.allocate(fd, segment.size_bytes, grow)
        for offset in range(files.size(fd), size_bytes, len(ZEROS)):
            write_all(files, fd, [ZEROS[: size_bytes - offset]], offset)


def extend(files: Files, segment: Segment, size_bytes: int) -> None:
    """Grow an unused segment to `size_bytes`, for a frame that exceeds the usual segment size."""
    if size_bytes > segment.size_bytes:
        claim(files, segment, size_bytes)
        sync(files, open_fd(files, segment))
        segment.size_bytes = size_bytes


def open_fd(files: Files, segment: Segment) -> int:
    """Return the segment's descriptor, opening the file if it is closed."""
    if segment.fd is None:
        segment.fd = files.open(segment.path)
    return segment.fd


def close_fd(files: Files, segment: Segment) -> None:
    """Close the segment's file if it is open."""
    if segment.fd is not None:
        fd, segment.fd = segment.fd, None
        files.close(fd)
