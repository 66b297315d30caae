"""Indexes whose entries SQLite computes, and their rebuild when another SQLite has written them.

Two versions can give one expression different values (sqlite.org/staleexpridx.html). Lookups then
miss rows, and a write fails with SQLITE_CORRUPT_INDEX. So each commit records its SQLite in a note,
which snapshots carry too. Indexes are not part of the replicated results, so each node rebuilds its
own.
"""

from __future__ import annotations

import platform
import re
import sqlite3
from collections.abc import Iterator
from typing import Final
from zlib import crc32

from raft.errors import StateMachineFailed
from raft.replica.on_disk import PROGRESS_KEY
from raft.sqlite.tables import Execute, quoted

WRITER_KEY: Final = b"engine"
"""The key of that note. The replica neither gets nor sets it."""

_WRITER: Final = f"SQLite {sqlite3.sqlite_version} {platform.machine()}".encode()
_TABLES: Final = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage"
_EXPRESSION: Final = -2
"""Stands for the number of a column in `PRAGMA index_info`."""
_VIRTUAL: Final = 2
_TEXT: Final = re.compile("char|clob|text", re.IGNORECASE)
_INTEGER: Final = re.compile("-?[0-9]{1,18}|true|false", re.IGNORECASE)
_OF_THE_ROWS: Final = (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_TOOBIG)


class IndexNotRebuilt(StateMachineFailed):
    """An index cannot be built from its table's rows with this SQLite."""


def writer_note(progress: bytes | None) -> bytes:
    """Return the note for a commit of this SQLite, in which the replica stores `progress`.

    A stored note may be older than the last commit, so it is valid only beside this progress.
    """
    return b"%s %08x" % (_WRITER, crc32(progress or b""))


def _note(execute: Execute, key: bytes) -> bytes | None:
    rows = list(execute("SELECT value FROM _raft_notes WHERE key = ?", (key,)))
    return rows[0][0] if rows else None


def stale_indexes(execute: Execute) -> list[str]:
    """Return the computed indexes, unless this SQLite is known to have made the last commit."""
    if _note(execute, WRITER_KEY) == writer_note(_note(execute, PROGRESS_KEY)):
        return []
    return list(computed_indexes(execute))


def record_writer(execute: Execute) -> None:
    """Record that all indexes are as this SQLite computes them."""
    note = writer_note(_note(execute, PROGRESS_KEY))
    execute("INSERT OR REPLACE INTO _raft_notes VALUES (?, ?)", (WRITER_KEY, note))


def computed_indexes(execute: Execute) -> Iterator[str]:
    """Yield each index that is partial, or has a value that its table's rows may not store."""
    for (table,) in list(execute(_TABLES)):
        computed = {_EXPRESSION} | {
            number
            for number, _, declared, _, default, _, kind in execute(_of("table_xinfo", table))
            if kind == _VIRTUAL or not _is_read_alike(default, declared)
        }
        for _, name, _, origin, is_partial in list(execute(_of("index_list", table))):
            # ADD COLUMN cannot add a primary key, which also cannot be generated.
            columns = [] if origin == "pk" else execute(_of("index_info", name))
            if is_partial or computed.intersection(each[1] for each in columns):
                yield name


def _of(pragma: str, name: str) -> str:
    return f"PRAGMA main.{pragma}({quoted(name)})"


def _is_read_alike(default: str | None, declared: str) -> bool:
    """Return whether all versions read a column alike in the rows from before its ADD COLUMN."""
    # ADD COLUMN refuses the current time if the table has rows.
    if default is None or default.lower().startswith(("null", "current_")):
        return True
    if "int" in declared.lower():
        return bool(_INTEGER.fullmatch(default))
    return bool(_TEXT.search(declared)) and default.startswith("'")


def rebuild(execute: Execute, index: str) -> None:
    """Compute the entries of an index again.

    Raises:
        IndexNotRebuilt: its expression fails for a row, or it is unique and two rows are equal.
        sqlite3.Error: the file or its disk is the cause.
    """
    try:
        execute(f"REINDEX main.{quoted(index)}")
    except sqlite3.Error as error:
        if getattr(error, "sqlite_errorcode", 0) & 0xFF not in _OF_THE_ROWS:
            raise
        raise IndexNotRebuilt(
            f"SQLite {sqlite3.sqlite_version} cannot build the index {index} from the rows that "
            f"another version has written ({error}); with that version, correct those rows or "
            "drop the index"
        ) from None
