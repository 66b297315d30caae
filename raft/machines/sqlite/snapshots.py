"""A copy of a SQLite database at one moment, while it goes on changing."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from threading import Event, Thread
from typing import BinaryIO, Final

from raft.machines.sqlite.files import connection

CHUNK_BYTES: Final = 256 * 1024

WAIT_SECONDS: Final = 0.002
"""The longest wait of one step for the copy before it gives a pause."""

_PAGES = 256


class DatabaseCopy:
    """The bytes of the copy, in chunks; empty ones while SQLite makes it, in another thread.

    The moment is that of the construction: the connection holds a read transaction. Close it if
    it is given up; one without any reference closes itself.
    """

    def __init__(self, source: sqlite3.Connection, path: Path) -> None:
        """Begin to copy `source`, usable in any thread and closed in the end, to `path`."""
        self._path = path
        self._given_up = Event()
        self._errors: list[BaseException] = []
        self._file: BinaryIO | None = None
        source.execute("BEGIN")
        # A transaction's moment is that of its first read.
        source.execute("SELECT count(*) FROM sqlite_schema").fetchone()
        # The thread has no reference to this object, so that it is closed without others.
        arguments = (source, path, self._given_up, self._errors)
        self._thread = Thread(target=_copy, args=arguments, name="sqlite-backup", daemon=True)
        self._thread.start()

    def __iter__(self) -> DatabaseCopy:
        return self

    def __next__(self) -> bytes:
        if self._given_up.is_set():
            raise StopIteration
        if self._file is None:
            self._thread.join(WAIT_SECONDS)
            if self._thread.is_alive():
                return b""
            if self._errors:
                self.close()
                raise OSError(f"SQLite's backup failed: {self._errors[0]}") from self._errors[0]
            self._file = self._path.open("rb")
        chunk = self._file.read(CHUNK_BYTES)
        if not chunk:
            self.close()
            raise StopIteration
        return chunk

    def close(self) -> None:
        """Give up the copy; remove its file."""
        if self._given_up.is_set():
            return
        self._given_up.set()
        self._thread.join()
        if self._file is not None:
            self._file.close()
        for suffix in ("", "-journal", "-wal", "-shm"):
            self._path.with_name(self._path.name + suffix).unlink(missing_ok=True)

    def __del__(self) -> None:
        self.close()


def _copy(
    source: sqlite3.Connection, path: Path, given_up: Event, errors: list[BaseException]
) -> None:
    def check(*_: int) -> None:
        if given_up.is_set():
            raise InterruptedError("the backup was given up")

    try:
        with closing(connection(path)) as copy:
            # Only its owner reads it, and not after a crash.
            copy.execute("PRAGMA synchronous = OFF")
            source.backup(copy, pages=_PAGES, progress=check)
    except BaseException as error:
        errors.append(error)
    finally:
        source.close()
