"""The database's files: private to the user, and closed by SQLite alone while it has them open.

POSIX drops every lock that a process has on a file as soon as the process closes any descriptor of
that file (sqlite.org/howtocorrupt.html, 2.2). So only SQLite may close a database that it has open
in this process, or its `-shm`. Otherwise another program that reads the database would consider it
abandoned, and remove the `-wal` file.
"""

from __future__ import annotations

import os
import re
import sqlite3
import weakref
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from raft.sqlite.rules import LENGTH_LIMIT_BYTES

KEPT_STATEMENTS: Final = 32
"""The number of statements that a connection keeps prepared."""

LONG_TEXT: Final = 16 * 1024
"""A longer statement is not cached, because it is about thirty times as large when prepared."""

SYNC_BYTES: Final = 4 << 20
"""A restore fsyncs after this many bytes, so that no single fsync has to write a whole database."""

_KEPT_WAL_BYTES: Final = 64 << 20

# What statements do depends on these, and a build of SQLite may have other defaults
# (sqlite.org/compile.html, sqlite.org/pragma.html).
_SETTINGS = (
    *("foreign_keys = ON", "recursive_triggers = OFF", "legacy_alter_table = OFF"),
    *("reverse_unordered_selects = OFF", "threads = 0", "trusted_schema = ON"),
)

_GENERATION: Final = re.compile(r"database-([0-9]{10})\.sqlite")
_OWN_NAME: Final = re.compile(
    r"(?P<database>database-[0-9]{10}\.(sqlite|tmp)|backup-[0-9a-f]{16}\.tmp)(-wal|-shm|-journal)?"
)


def newest_generation(directory: Path) -> int:
    """Return the number of the newest database in `directory`; 1 if there is none."""
    found = map(_GENERATION.fullmatch, os.listdir(directory))
    return max((int(each[1]) for each in found if each), default=1)


def is_foreign(path: Path) -> bool:
    """Return whether `path` exists and holds something that no node wrote. It is not modified.

    A node stores its notes in the same transaction as every change of the schema.
    """
    if not path.is_file():
        return os.path.lexists(path)
    with closing(sqlite3.connect(path, timeout=1.0)) as database:
        try:
            names = {name for (name,) in database.execute("SELECT name FROM sqlite_schema")}
        except sqlite3.DatabaseError as error:
            if error.sqlite_errorcode == sqlite3.SQLITE_NOTADB and path != _only_generation(path):
                return True
            raise
        if "_raft_notes" in names and database.execute("SELECT 1 FROM _raft_notes").fetchone():
            return False
        return bool(names - {"_raft_notes"})


def _only_generation(path: Path) -> Path | None:
    """Return the only database beside `path`. If that has no header, it is damaged, not foreign."""
    found = [name for name in os.listdir(path.parent) if _GENERATION.fullmatch(name)]
    return path.with_name(found[0]) if len(found) == 1 else None


def remove_leftovers(current: Path) -> None:
    """Remove the machine's unfinished files and earlier generations from beside `current`."""
    for name in sorted(os.listdir(current.parent)):
        found = _OWN_NAME.fullmatch(name)
        if found is None or found["database"] == current.name:
            continue
        database = current.with_name(found["database"])
        # A file that cannot be examined or removed does no harm, so leave it.
        with suppress(sqlite3.Error, OSError):
            if database.suffix == ".tmp" or not is_foreign(database):
                current.with_name(name).unlink()


def own_files(directory: Path) -> list[Path]:
    """Return the files in `directory` that have one of the state machine's names."""
    return [directory / name for name in sorted(os.listdir(directory)) if _OWN_NAME.fullmatch(name)]


def remove_database(path: Path) -> None:
    """Remove a database that is closed, and the files that SQLite keeps beside it."""
    for suffix in ("", "-wal", "-shm", "-journal"):
        path.with_name(path.name + suffix).unlink(missing_ok=True)


def writing(path: Path, chunks: Iterator[bytes]) -> Iterator[None]:
    """Write a private file, one chunk in each step. If that fails, its space is freed."""
    unsynced_bytes = 0
    descriptor = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o600)
    try:
        for chunk in chunks:
            # No file object outlives a step. If this generator is abandoned, one could write into
            # the file of the next restore, or be collected first and warn that it is open.
            with open(descriptor, "wb", closefd=False) as file:
                unsynced_bytes += file.write(chunk)
            if unsynced_bytes >= SYNC_BYTES:
                os.fsync(descriptor)
                unsynced_bytes = 0
            yield
    except OSError:
        path.unlink(missing_ok=True)
        raise
    finally:
        os.close(descriptor)


def connection(path: Path, any_thread: bool = False) -> sqlite3.Connection:
    """Open a database, which is made if it is not there."""
    # SQLite would make the file with the modes that the umask leaves; it gives the files that it
    # puts beside it the same modes. One that is there already is not touched.
    with suppress(FileExistsError):
        os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
    opened = sqlite3.connect(
        path,
        timeout=1.0,
        isolation_level=None,
        check_same_thread=not any_thread,
        cached_statements=KEPT_STATEMENTS,
    )
    opened.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, LENGTH_LIMIT_BYTES)
    opened.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
    _place_temporary_files(opened, path.parent)
    return opened


def configure_for_commands(database: sqlite3.Connection) -> None:
    """Give a connection the journal and the settings with which every node runs commands."""
    database.execute("PRAGMA journal_mode = WAL")
    database.execute("PRAGMA synchronous = NORMAL")
    database.execute(f"PRAGMA journal_size_limit = {_KEPT_WAL_BYTES}")
    for setting in _SETTINGS:
        database.execute(f"PRAGMA {setting}")


def reading(path: Path) -> sqlite3.Connection:
    """Open a database for any thread, and begin a read transaction on its present content."""
    reader = connection(path, any_thread=True)
    try:
        reader.execute("BEGIN")
        # A transaction takes its snapshot at its first read. This read does not parse the schema.
        reader.execute("PRAGMA user_version").fetchall()
    except BaseException:
        reader.close()
        raise
    return reader


def _place_temporary_files(opened: sqlite3.Connection, directory: Path) -> None:
    """Put SQLite's temporary files in `directory`, which is writable even if /tmp is not.

    A statement that changes many rows writes such files (sqlite.org/tempfiles.html). The setting is
    global to the process, and must not change while another thread may read it. So the first
    directory stays in use, and SQLite skips it if it no longer exists
    (sqlite.org/pragma.html#pragma_temp_store_directory).
    """
    ask = "PRAGMA temp_store_directory"
    if not opened.execute(ask).fetchall():
        name = str(directory.absolute()).replace("'", "''")
        with suppress(sqlite3.OperationalError, UnicodeEncodeError):
            opened.execute(f"{ask} = '{name}'")
        if not opened.execute(ask).fetchall():
            # The name is not valid Unicode, or SQLite was built without this deprecated setting.
            opened.execute("PRAGMA temp_store = MEMORY")


def wal_of(path: Path) -> Path:
    """Return the write-ahead log of the database at `path`."""
    return path.with_name(f"{path.name}-wal")


class Descriptor:
    """A descriptor of a database file for reading; it is closed with its last reference."""

    def __init__(self, path: Path) -> None:
        """Open `path`."""
        self.number = os.open(path, os.O_RDONLY)
        self._wal = wal_of(path.absolute())
        weakref.finalize(self, os.close, self.number).atexit = False

    @property
    def holds_locks(self) -> bool:
        """Whether closing this descriptor could drop SQLite's locks on the database file.

        That is so while the file and its `-wal` file exist. The last connection removes the latter.
        """
        return os.fstat(self.number).st_nlink > 0 and os.path.exists(self._wal)


_descriptors: Final[dict[tuple[int, int], Descriptor]] = {}
"""The open descriptors by device and inode. Locks belong to the process, so this is global."""


def descriptor_of(path: Path) -> Descriptor:
    """Return the process's shared read-only descriptor of a database that SQLite has open.

    It stays open until `close_unused_descriptors`, because closing it would drop SQLite's locks.
    """
    status = path.stat()
    key = status.st_dev, status.st_ino
    return _descriptors.get(key) or _descriptors.setdefault(key, Descriptor(path))


def close_unused_descriptors() -> None:
    """Drop the shared descriptors of databases that are closed or removed.

    Each is closed once nothing else refers to it.
    """
    for key, descriptor in list(_descriptors.items()):
        if not descriptor.holds_locks:
            _descriptors.pop(key, None)


def forget_statements(connection: sqlite3.Connection) -> None:
    """Drop all prepared statements: the only way is to prepare as many new ones."""
    with suppress(sqlite3.Error):
        for number in range(KEPT_STATEMENTS):
            connection.execute(f"SELECT {number}").close()


def whole_connection(path: Path) -> sqlite3.Connection:
    """Open a database in rollback-journal mode, so that each commit goes into the file itself.

    `close` does not report whether the `-wal` file was merged into the database, and on a full disk
    it is not (sqlite.org/wal.html, "The WAL File"). Without a `-wal` file, a failed commit raises.
    """
    opened = connection(path)
    try:
        ((mode,),) = opened.execute("PRAGMA journal_mode = DELETE").fetchall()
        if mode != "delete":
            raise sqlite3.OperationalError(
                f"{path} cannot merge its -wal file, and stays in the journal mode {mode}"
            )
        opened.execute("PRAGMA synchronous = FULL")
    except BaseException:
        opened.close()
        raise
    return opened


def sync(path: Path) -> None:
    """Make a directory, or a file that SQLite does not have open, durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
