"""Helpers that look up a table's columns and rowid, for building SQL statements about it."""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Any, Protocol

from raft.sqlite.rules import Scalar
from raft.sqlite.tokens import folded


class Execute(Protocol):
    """Runs a statement that no authorizer restricts."""

    def __call__(self, sql: str, parameters: tuple[Scalar, ...] = (), /) -> Iterable[Any]:
        """Return the rows of `sql`."""


def quoted(name: str) -> str:
    """Return a name quoted as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def _pragma(execute: Execute, name: str, table: str) -> list[tuple[Scalar, ...]]:
    # A table of the user may have the name of a function such as `pragma_table_xinfo`.
    return list(execute(f"PRAGMA main.{name}({quoted(table)})"))


def columns_of(execute: Execute, table: str, kinds: Container[int] = (0, 2, 3)) -> list[str]:
    """Return the names of the columns of `table` whose kind is among `kinds`.

    The kind is 0 for an ordinary column, 2 for a virtual generated one, and 3 for a stored one.
    """
    return [str(each[1]) for each in _pragma(execute, "table_xinfo", table) if each[6] in kinds]


def has_row_ids(execute: Execute, table: str) -> bool:
    """Return whether `table` has rowids. SQLite describes a table without them as an index."""
    found = execute(
        "SELECT 1 FROM main.sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE",
        (table,),
    )
    return bool(list(found)) and not _pragma(execute, "index_info", table)


def key_column(execute: Execute, table: str) -> str | None:
    """Return the name of the INTEGER PRIMARY KEY column of a table with rowids, or None.

    It is recognized by having no index, which any other primary key has.
    """
    if any(each[3] == "pk" for each in _pragma(execute, "index_list", table)):
        return None
    return next((str(each[1]) for each in _pragma(execute, "table_xinfo", table) if each[5]), None)


def row_id_of(execute: Execute, table: str) -> str | None:
    """Return an SQL expression for the rowid of `table`.

    Returns None if the table has no rowids, or if its columns hide all names of the rowid.
    """
    if not has_row_ids(execute, table):
        return None
    if (key := key_column(execute, table)) is not None:
        return quoted(key)
    taken = set(map(folded, columns_of(execute, table)))
    return next((each for each in ("rowid", "_rowid_", "oid") if each not in taken), None)
