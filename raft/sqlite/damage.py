"""Damage in a database file: how SQLite reports it, a search for it, and the mark that it leaves.

Only what cannot follow from SQL counts as damage, because anything else would stop every node. So
rows that violate a constraint do not count. Nor does an index that disagrees with its rows, which a
new version of SQLite can cause: see `raft.sqlite.computed_indexes`.
"""

from __future__ import annotations

import sqlite3
import threading
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from typing import Final

from zope.interface import implementer

from raft.errors import BadBackup, CommandError, StateMachineFailed
from raft.replica.damage import IDamageCheck
from raft.sqlite.files import own_files, reading, sync
from raft.sqlite.statements import refusal

MARK_NAME: Final = "damaged"

_IOERR_CORRUPTFS: Final = sqlite3.SQLITE_IOERR | 33 << 8
_CODES: Final = (
    *(sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB),
    *(sqlite3.SQLITE_IOERR_READ, _IOERR_CORRUPTFS),
)
_OF_PAGES: Final = "*** in database main ***"
"""SQLite begins a finding with this line if it concerns the structure of the file."""
_STEPS_BETWEEN: Final = 1_000_000


class DatabaseDamaged(StateMachineFailed):
    """A database file is damaged."""


def finding_in(error: BaseException | None) -> str:
    """Return what SQLite says of the damage that has caused `error`, or ""."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, DatabaseDamaged):
            return str(error.args[0])
        if isinstance(error, sqlite3.Error) and getattr(error, "sqlite_errorcode", 0) in _CODES:
            return str(error)
        seen.add(id(error))
        error = error.__cause__
    return ""


def is_unknown_syntax(error: BaseException) -> bool:
    """Return whether SQLite cannot parse a schema, which a newer version may have written."""
    return str(error).startswith("malformed database schema")


def check_pages(database: sqlite3.Connection) -> None:
    """Read all pages that `database` uses; raise `DatabaseDamaged` if their structure is wrong."""
    try:
        database.execute("PRAGMA trusted_schema = ON")
        database.execute("PRAGMA ignore_check_constraints = ON")
        # SQLite checks the structure first, and then the constraints of the rows.
        ((verdict,),) = database.execute("PRAGMA quick_check(1)").fetchall()
    except sqlite3.Error as error:
        if (finding := finding_in(error)) and not is_unknown_syntax(error):
            raise DatabaseDamaged(finding) from error
        # The expression of a generated column may fail, as it would on every node.
        if isinstance(refused := refusal(error), CommandError) and refused.reason == "sql":
            return
        raise
    if verdict.startswith(_OF_PAGES):
        raise DatabaseDamaged(" ".join(verdict.removeprefix(_OF_PAGES).split()))


def check_backup(source: Path | bytearray) -> None:
    """Raise `BadBackup` if the database of a backup is damaged. It is in a file or in memory.

    A schema that this version of SQLite cannot parse is not examined.
    """
    try:
        with closing(_opened(source)) as database:
            check_pages(database)
    except (sqlite3.Error, DatabaseDamaged) as error:
        if is_unknown_syntax(error):
            return
        if finding := finding_in(error):
            raise BadBackup(
                f"its database is damaged ({finding}), and already was on the node that made it; "
                "take a backup from another node, or use an older one"
            ) from error
        raise BadBackup(f"its database cannot be checked: {error}") from error


def _opened(source: Path | bytearray) -> sqlite3.Connection:
    if isinstance(source, Path):
        return sqlite3.connect(f"{source.absolute().as_uri()}?immutable=1", uri=True)
    # A database in memory cannot be in WAL mode (sqlite.org/c3ref/deserialize.html).
    source[18:20] = b"\1\1"
    database = sqlite3.connect(":memory:")
    database.deserialize(source)
    return database


@implementer(IDamageCheck)
class PageCheck:
    """Checks the pages of a database at one moment, on a new connection without cached pages."""

    def __init__(self, path: Path) -> None:
        """Begin a read transaction on the database at `path`."""
        self._is_cancelled = False
        self._taken = threading.Lock()
        """Acquired for ever by the first of `run` and `cancel`, which closes the connection."""
        self._closing = threading.Lock()
        self._reader = reading(path)

    def run(self) -> None:
        """See `IDamageCheck`."""
        if self._taken.acquire(blocking=False):
            try:
                # SQLite forgets an interrupt that comes just before a statement begins.
                self._reader.set_progress_handler(lambda: self._is_cancelled, _STEPS_BETWEEN)
                check_pages(self._reader)
            except DatabaseDamaged:
                # An interrupted check may take the pages that it has not reached for lost.
                if not self._is_cancelled:
                    raise
            finally:
                with self._closing:
                    self._reader.close()
        if self._is_cancelled:
            raise InterruptedError("the check of the database was cancelled")

    def cancel(self) -> None:
        """See `IDamageCheck`."""
        self._is_cancelled = True
        with self._closing, suppress(sqlite3.ProgrammingError):
            self._reader.interrupt()
            if self._taken.acquire(blocking=False):
                self._reader.close()


def write_mark(directory: Path, finding: str) -> None:
    """Record that the database in `directory` is damaged. An empty file counts too."""
    mark = directory / MARK_NAME
    mark.touch(0o600)
    sync(directory)
    mark.write_text(f"{finding}\n", "utf-8")


def refuse_marked(directory: Path) -> None:
    """Raise `DatabaseDamaged` if the database in `directory` is marked as damaged."""
    with suppress(FileNotFoundError):
        finding = (directory / MARK_NAME).read_text("utf-8", "replace").strip()
        raise DatabaseDamaged(finding or "an earlier run has found that")


def move_marked(directory: Path) -> Path | None:
    """Move a marked database into a new subdirectory, and return that; None if there is no mark."""
    mark = directory / MARK_NAME
    if not mark.exists():
        return None
    names = (directory / f"{MARK_NAME}-{number}" for number in count(1))
    target = next(each for each in names if not each.exists())
    target.mkdir(0o700)
    for file in own_files(directory):
        file.rename(target / file.name)
    sync(target)
    sync(directory)
    # The mark goes last, so that an interrupted move leaves no part of the database in use.
    mark.unlink()
    sync(directory)
    return target
