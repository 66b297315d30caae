"""The rows by which `raft replay` compares two states of the SQLite database."""

from __future__ import annotations

import sqlite3
from contextlib import closing

from raft.replay.states import Rows
from raft.sqlite.machine import SQLiteDatabase


def state_rows(machine: SQLiteDatabase) -> Rows:
    """Yield the schema, and the rows of each table."""
    with closing(sqlite3.connect(machine.path)) as database:
        listed = "SELECT type, name, sql FROM sqlite_schema WHERE tbl_name != '_raft_notes'"
        schema = database.execute(listed).fetchall()
        yield from (("sqlite_schema", row) for row in schema)
        selects = {name: _select(database, name) for kind, name, _ in schema if kind == "table"}
        # Text may be invalid UTF-8, and must hash differently from a blob.
        database.text_factory = lambda text: (text,)
        for name, select in selects.items():
            yield from ((name, row) for row in database.execute(select))


def _select(database: sqlite3.Connection, table: str) -> str:
    """Return the query for all that a table stores; generated columns follow from the others."""
    names = database.execute("SELECT name FROM pragma_table_info(?)", (table,))
    rest = f"{', '.join(_quoted(name) for (name,) in names)} FROM {_quoted(table)}"
    try:
        database.execute(f"SELECT _rowid_, {rest} LIMIT 0")
    except sqlite3.OperationalError:
        return f"SELECT {rest}"
    return f"SELECT _rowid_, {rest}"


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
