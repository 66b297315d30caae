"""Writing all segments and snapshots of a stopped server again, with its present key or plain.

Frames are chained through all segments, so these must change together. Each is first written as
`log-<number>.wal.tmp`. The empty file `rewrite.pending` then says that all are whole, and they are
renamed. After a crash the next start renames the rest, or removes them if that file is missing.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

from raft.formats.encryption import FileCipher
from raft.runtime.defaults import SEGMENT_SIZE_BYTES
from raft.storage.files import Files, keys_of, read_all, replace_file, sync, write_all
from raft.storage.snapshots import SnapshotFiles
from raft.storage.wal import frames, segments
from raft.storage.wal.recovery import Recovery
from raft.storage.wal.segments import HEADER_BLOCK_BYTES, Segment

PENDING_NAME: Final = "rewrite.pending"
_SUFFIX: Final = ".tmp"


def rewrite(files: Files, directory: str, incarnation: int) -> int:
    """Rewrite a locked directory; return the number of files. Blocks.

    Raises:
        BadConfiguration, StorageDamaged, StorageFailed, StorageFull, OSError: as a start does.
    """
    finish(files, directory)
    writer = Recovery(files, directory, SEGMENT_SIZE_BYTES, incarnation).run()
    writer.close()
    count, checksum = _rewrite_snapshots(files, directory, incarnation), 0
    try:
        for segment in writer.segment_index.segments:
            checksum = _copy(files, segment, incarnation, checksum)
    except OSError:
        # The copies may have filled the disk.
        with contextlib.suppress(OSError):
            finish(files, directory)
        raise
    if writer.spare is not None:
        # A torn frame in it is chained to the former checksums.
        files.unlink(writer.spare.path)
    files.sync_directory(directory)
    replace_file(files, directory, PENDING_NAME, b"")
    finish(files, directory)
    return count + len(writer.segment_index.segments)


def finish(files: Files, directory: str) -> None:
    """End a rewriting that was begun, or take it back. Blocks."""
    names = files.names(directory)
    copies = [
        os.path.join(directory, name)
        for name in names
        if name.endswith(_SUFFIX) and segments.number_of(name.removesuffix(_SUFFIX)) is not None
    ]
    if PENDING_NAME not in names:
        for path in copies:
            files.unlink(path)
        return
    # The name may be visible and not yet on disk: sync it before the next steps.
    files.sync_directory(directory)
    for path in copies:
        files.rename(path, path.removesuffix(_SUFFIX))
    files.sync_directory(directory)
    files.unlink(os.path.join(directory, PENDING_NAME))
    files.sync_directory(directory)


def _rewrite_snapshots(files: Files, directory: str, incarnation: int) -> int:
    kept = SnapshotFiles(files, directory, incarnation, lambda _: None)
    kept.load()
    for index in kept.indexes():
        meta, chunks = kept.open(index)
        writer = kept.create(meta)
        try:
            for chunk in chunks:
                writer.write(chunk)
            writer.commit()
        finally:
            writer.abort()
    return len(kept.indexes())


def _copy(files: Files, segment: Segment, incarnation: int, checksum: int) -> int:
    """Copy the frames of a recovered segment, chained to `checksum`; return the last one's."""
    try:
        content = read_all(files, segments.open_fd(files, segment), segment.size_bytes, 0)
    finally:
        segments.close_fd(files, segment)
    cipher = FileCipher.new(keys_of(files), segments.MAGIC)
    chunks, offset = [], HEADER_BLOCK_BYTES
    while (frame := frames.find(memoryview(content), offset, segment.id)) is not None:
        body, offset = frames.plain_body(content, frame, segment.cipher), frame.end
        if body and cipher is not None:
            body = cipher.encrypt(frame.sequence, body)
        header, checksum = frames.encode_header(segment.id, frame.sequence, checksum, [body])
        chunks += [header, body]
    rest = b"".join(chunks).ljust(segment.size_bytes - HEADER_BLOCK_BYTES, b"\0")
    size_bytes = HEADER_BLOCK_BYTES + len(rest)
    header = segments.encode_header(segment.id, segment.number, incarnation, size_bytes, cipher)
    fd = files.open(segment.path + _SUFFIX, create=True)
    try:
        write_all(files, fd, [header.ljust(HEADER_BLOCK_BYTES, b"\0"), rest], 0)
        sync(files, fd)
    finally:
        files.close(fd)
    return checksum
