r"""Frames of the log: the unit that is written and fsynced, and that a crash can tear [RULES D1].

Frame n is written only after the fsync of frame n-1 has returned, so a valid frame n proves that
n-1 was durable. Invalid bytes are therefore either a torn frame that was never acknowledged, if no
valid frame follows them, or damage, if one does.

Format:

A frame wraps whole records. Layout, little-endian:

    magic      4 bytes  b"\xf5RFr"
    checksum   u32      CRC-32 of all that follows in the frame, header and body
    previous   u32      the checksum of the frame before, 0 for the very first
    length     u32      of the body, in bytes
    segment    u64      the random id of the segment: a foreign frame does not pass
    sequence   u64      one more than the frame before, through all segments; the first is 1
    body       length bytes of whole records
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from zlib_ng.zlib_ng import crc32

from raft.core.values import value
from raft.formats.encryption import FileCipher
from raft.formats.records import LARGE_BYTES, continued_checksum

MAGIC = b"\xf5RFr"
HEADER = struct.Struct("<4sIIIQQ")
HEADER_BYTES = HEADER.size
_COVERED = struct.Struct("<IIQQ")


@value
class Frame:
    """A valid frame found in a segment; offsets are in the segment's bytes."""

    sequence: int
    previous: int
    checksum: int
    body: int
    end: int


def encode_header(
    segment: int, sequence: int, previous: int, body: Sequence[bytes], is_plain: bool = False
) -> tuple[bytes, int]:
    """Return the header and the checksum of the frame whose body is the chunks in `body`.

    `is_plain` promises that each chunk consists of whole, unencrypted records, which saves time.
    """
    covered = _COVERED.pack(previous, sum(map(len, body)), segment, sequence)
    checksum = crc32(covered)
    for chunk in body:
        has_large = is_plain and len(chunk) >= LARGE_BYTES
        checksum = continued_checksum(chunk, checksum) if has_large else crc32(chunk, checksum)
    return MAGIC + checksum.to_bytes(4, "little") + covered, checksum


def find(content: memoryview, offset: int, segment: int) -> Frame | None:
    """Return the valid frame of `segment` that starts at `offset`, or None."""
    if len(content) - offset < HEADER_BYTES:
        return None
    magic, checksum, previous, length, owner, sequence = HEADER.unpack_from(content, offset)
    body = offset + HEADER_BYTES
    end = body + length
    if magic != MAGIC or owner != segment or end > len(content):
        return None
    if crc32(content[offset + 8 : end]) != checksum:
        return None
    return Frame(sequence, previous, checksum, body, end)


def plain_body(content: bytes, frame: Frame, cipher: FileCipher | None) -> bytes:
    """Return a frame's records, decrypted if necessary; raise `NotAuthentic` if that fails."""
    body = content[frame.body : frame.end]
    return cipher.decrypt(frame.sequence, body) if cipher and body else body


def successor(content: bytes, offset: int, segment: int, sequence: int) -> int | None:
    """Return where a valid frame numbered `sequence` or above starts, after `offset`; or None.

    Such a frame proves that the invalid bytes at `offset` were once a durable frame. A command's
    payload cannot forge one, because it would have to guess the segment's random id.
    """
    view = memoryview(content)
    while (offset := content.find(MAGIC, offset + 1)) != -1:
        found = find(view, offset, segment)
        if found is not None and found.sequence >= sequence:
            return offset
    return None
