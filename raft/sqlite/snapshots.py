"""Snapshots of the database's pages at one moment, read in place while it continues to change.

SQLite's backup API would need a second copy on disk. Instead, a read transaction pins the state
(sqlite.org/fileformat2.html#the_write_ahead_log): while it lasts, no checkpoint writes a later page
into the database file, and the frames of the `-wal` file that it may need are not overwritten. So
the content of a page is its last frame that was committed but not yet checkpointed at that moment,
if there is one, and otherwise the page in the database file.
"""

from __future__ import annotations

import os
import sqlite3
import struct
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import BinaryIO, Final

from raft.errors import StateMachineFailed, StorageFull
from raft.sqlite.damage import check_pages
from raft.sqlite.files import close_unused_descriptors, connection, descriptor_of, wal_of
from raft.sqlite.ids import is_full

CHUNK_BYTES: Final = 256 * 1024
"""A multiple of every page size."""

_FRAMES_AT_ONCE: Final = 1000
_WAL_HEADER: Final = struct.Struct(">16x8s8x")
"""The `-wal` header's salt, which each frame repeats until the file is reset."""
_FRAME_HEADER: Final = struct.Struct(">I4x8s8x")
"""A frame header's page number, counted from 1, and its salt."""

Checkpoint = Callable[[], tuple[int, int]]
"""Runs a passive checkpoint; returns the number of frames that are checkpointed, and of all."""


def snapshot_of(path: Path, checkpoint: Checkpoint) -> Iterator[bytes]:
    """Return the bytes of the database as it is committed at this call; empty chunks are pauses.

    Close the iterator if you abandon it.
    """
    chunks = _chunks(path, checkpoint)
    next(chunks)
    return chunks


def copy_of(database: sqlite3.Connection) -> Iterator[bytes]:
    """Like `snapshot_of`, for a database that only its open connections can still read.

    This blocks while it makes a temporary copy, and checks the pages of that.
    """
    chunks = _copied_chunks(database)
    next(chunks)
    return chunks


def _copied_chunks(database: sqlite3.Connection) -> Generator[bytes, None, None]:
    with TemporaryDirectory(prefix="raft-sqlite-") as directory:
        path = Path(directory, "copy")
        with closing(sqlite3.connect(path)) as copy:
            database.backup(copy)
            check_pages(copy)
        with path.open("rb") as file:
            yield b""
            while chunk := file.read(CHUNK_BYTES):
                yield chunk


def _chunks(path: Path, checkpoint: Checkpoint) -> Generator[bytes, None, None]:
    with ExitStack() as opened:
        opened.callback(close_unused_descriptors)
        reader = opened.enter_context(closing(connection(path, any_thread=True)))
        reader.execute("BEGIN")
        # A transaction takes its snapshot at its first read.
        reader.execute("SELECT count(*) FROM sqlite_schema").fetchone()
        (page_bytes,) = reader.execute("PRAGMA page_size").fetchone()
        (page_count,) = reader.execute("PRAGMA page_count").fetchone()
        done, frame_count = checkpoint()
        if done < 0:
            raise OSError(
                f"no snapshot can be taken while another program runs a checkpoint of {path}"
            )
        database = descriptor_of(path)
        # SQLite has no locks on this file.
        frames = _Frames(opened.enter_context(wal_of(path).open("rb", 0)), page_bytes)
        yield b""
        for start in range(done, frame_count, _FRAMES_AT_ONCE):
            frames.find(start, min(start + _FRAMES_AT_ONCE, frame_count))
            yield b""
        for start in range(0, page_count * page_bytes, CHUNK_BYTES):
            chunk = bytearray(min(CHUNK_BYTES, page_count * page_bytes - start))
            # The file may end before pages that are free, or only in frames.
            content = os.pread(database.number, len(chunk), start)
            chunk[: len(content)] = content
            frames.overlay(chunk, start // page_bytes + 1)
            yield bytes(chunk)


class _Frames:
    """The frames of a `-wal` file that are newer than the database file."""

    def __init__(self, file: BinaryIO, page_bytes: int) -> None:
        self._file, self._page_bytes = file, page_bytes
        self._offsets: dict[int, int] = {}
        """The file offset of the last frame of each page, by page number."""
        header = os.pread(file.fileno(), _WAL_HEADER.size, 0)
        (self._salt,) = _WAL_HEADER.unpack(header.ljust(_WAL_HEADER.size, b"\0"))

    def find(self, start: int, end: int) -> None:
        """Record the pages of the frames [start, end). Call this in the order of the frames."""
        for frame in range(start, end):
            offset = _WAL_HEADER.size + frame * (_FRAME_HEADER.size + self._page_bytes)
            self._offsets[self._read(offset, 0)[0]] = offset

    def overlay(self, chunk: bytearray, first_page: int) -> None:
        """Overwrite the pages in `chunk` with their newer content from the `-wal` file, if any.

        `first_page` is the number of the chunk's first page.
        """
        size = self._page_bytes
        for page, at in enumerate(range(0, len(chunk), size), first_page):
            if page in self._offsets:
                chunk[at : at + size] = self._read(self._offsets[page], size)[1]

    def _read(self, offset: int, size_bytes: int) -> tuple[int, bytes]:
        """Return the page number of the frame at `offset`, and the first bytes of its page."""
        frame = os.pread(self._file.fileno(), _FRAME_HEADER.size + size_bytes, offset)
        if len(frame) == _FRAME_HEADER.size + size_bytes:
            page, salt = _FRAME_HEADER.unpack_from(frame)
            if salt == self._salt:
                return page, frame[_FRAME_HEADER.size :]
        raise OSError(f"{self._file.name} was changed at byte {offset} while it was read")


@contextmanager
def as_lack_of_space(directory: Path) -> Iterator[None]:
    """Raise `StorageFull` for a checkpoint on a full disk, which is no reason to stop the node."""
    try:
        yield
    except StateMachineFailed as failure:
        if not is_full(failure):
            raise
        raise StorageFull(
            f"{directory}: no space while merging the log of the database; free some space on "
            "that disk"
        ) from failure
