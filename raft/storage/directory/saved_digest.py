"""The file `checkpoint`, which holds this node's digest at an entry that it has applied.

At startup the node replays the log up to that entry, and compares digests to learn whether its code
still builds the same state.

The salt of its hashes is stored only in the log, so the file reveals nothing about the content of
an encrypted directory.

Format:

The file is overwritten in place, and is fsynced only at a clean stop. It may be out of date, and a
torn or missing one is ignored. Its numbers are little-endian:

    8 bytes   `RAFTCKP1`
    u64       the entry's index
    u64       the entry's term
    u64       the number of entries that were skipped up to there
    u64       the origin of the digest
    8 bytes   a hash of the digest
    u64       the origin of the checksum of effects that are not in the digest
    8 bytes   a hash of that checksum
    u32       the CRC-32 of the directory's incarnation and all of the above

The hashes are salted with the term's random seed.
"""

from __future__ import annotations

import os
import struct
from typing import Final

from zlib_ng.zlib_ng import crc32

from raft.formats.saved_digest import SavedDigest
from raft.storage.files import Files, read_file, sync, write_all

SAVED_DIGEST_NAME: Final = "checkpoint"

_MAGIC: Final = b"RAFTCKP1"
_BODY: Final = struct.Struct("<8sQQQQ8sQ8s")


def encode_saved_digest(digest: SavedDigest, incarnation: str) -> bytes:
    """Return the content of the file `checkpoint`."""
    body = _BODY.pack(_MAGIC, *digest)
    return body + crc32(incarnation.encode() + body).to_bytes(4, "little")


def decode_saved_digest(content: bytes, incarnation: str) -> SavedDigest | None:
    """Decode the file's content; return None if it is torn, or belongs to another directory."""
    if len(content) < _BODY.size:
        return None
    found = SavedDigest(*_BODY.unpack_from(content)[1:])
    return found if content.startswith(encode_saved_digest(found, incarnation)) else None


def read_saved_digest(files: Files, path: str, incarnation: str) -> SavedDigest | None:
    """Return the saved digest of the directory `path`, or None if it has no usable one. Blocks."""
    try:
        content = read_file(files, os.path.join(path, SAVED_DIGEST_NAME), _BODY.size + 4)
    except OSError:
        return None
    return None if content is None else decode_saved_digest(content, incarnation)


def write_saved_digest(
    files: Files, path: str, incarnation: str, digest: SavedDigest, is_synced: bool
) -> None:
    """Overwrite the saved digest of the directory `path`. It blocks, and may raise OSError."""
    name = os.path.join(path, SAVED_DIGEST_NAME)
    try:
        fd = files.open(name)
    except FileNotFoundError:
        fd = files.open(name, create=True)
    try:
        write_all(files, fd, [encode_saved_digest(digest, incarnation)], 0)
        if is_synced:
            sync(files, fd)
    finally:
        files.close(fd)
    if is_synced:
        files.sync_directory(path)
