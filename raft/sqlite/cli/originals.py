"""Copying a user's database file without changing it or its journal files.

Even a connection that only reads may write: it rolls a hot journal back, makes `-wal` and `-shm`
files, and moves the `-wal` file into the database when it closes (sqlite.org/wal.html#readonly).
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

_PAGES_AT_ONCE: Final = 1024
_WAL_FORMAT_AT: Final = 19
_PARTS: Final = ("", "-wal", "-journal")
_NEEDS_WRITING: Final = (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN)


def copy_database(source: Path, copy: Path, done: Callable[[int], object]) -> bool:
    """Make a consistent copy; return False if another program changed the database meanwhile."""
    source = source.resolve()
    with source.open("rb") as file:
        is_wal = file.read(_WAL_FORMAT_AT + 1)[_WAL_FORMAT_AT:] == b"\2"
    has_wal, has_shm = (Path(f"{source}-{each}").exists() for each in ("wal", "shm"))
    # A program that has a database open in WAL mode has both files.
    if (has_wal and has_shm) or not (is_wal or has_wal):
        try:
            _copy_pages(source, copy, done)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF not in _NEEDS_WRITING:
                raise
        else:
            return True
    return _copy_files(source, copy)


def _copy_pages(source: Path, copy: Path, done: Callable[[int], object]) -> None:
    """Copy under SQLite's locks, so that other programs can keep writing."""
    uri = f"{source.as_uri()}?mode=ro&readonly_shm=1"
    with closing(sqlite3.connect(uri, uri=True)) as original:
        original.execute("BEGIN")
        original.execute("SELECT count(*) FROM sqlite_schema").fetchall()
        (page_bytes,) = original.execute("PRAGMA page_size").fetchone()
        with closing(sqlite3.connect(copy)) as target:
            target.execute("PRAGMA synchronous = OFF")
            original.backup(
                target,
                pages=_PAGES_AT_ONCE,
                progress=lambda _, left, count: done((count - left) * page_bytes),
            )


def _copy_files(source: Path, copy: Path) -> bool:
    """Copy the files as they are; SQLite recovers the copy when it is opened."""
    before = _versions(source)
    try:
        for suffix in before:
            shutil.copyfile(f"{source}{suffix}", f"{copy}{suffix}")
    except FileNotFoundError:
        return False
    return _versions(source) == before


def _versions(source: Path) -> dict[str, tuple[int, int]]:
    """Return the size and modification time of each of a database's files, by suffix."""
    found = {}
    for suffix in _PARTS:
        with suppress(FileNotFoundError):
            status = Path(f"{source}{suffix}").stat()
            found[suffix] = status.st_size, status.st_mtime_ns
    return found
