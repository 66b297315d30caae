"""Detection of commands that reach a table's maximum rowid, even if no row has it afterwards.

With AUTOINCREMENT, SQLite then reports SQLITE_FULL, as it does for a full disk. Without it, SQLite
picks the next rowid at random (sqlite.org/autoinc.html). If either may have happened, the command
is rerun with temporary triggers that abort it first. These triggers are too slow to keep
permanently.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from raft.errors import CommandError
from raft.sqlite.commands import LARGEST_ID, Inspected, code_of, has_row
from raft.sqlite.tables import Execute, quoted, row_id_of

_MANY: Final = 2**32
"""More rows than a statement can insert, yet less than almost every random rowid."""

_NO_IDS: Final = "SQLITE_FULL: the largest id was used"
_GUARD: Final = """CREATE TEMP TRIGGER "_raft_guard_{number}" {time} INSERT ON main.{table}
WHEN {condition} BEGIN SELECT RAISE(ABORT, '{reason}'); END"""

HOLDS_THE_LARGEST: Final = f"(SELECT max({{key}}) FROM main.{{table}}) = {LARGEST_ID}"  # noqa: S608
# AUTOINCREMENT also uses up the ids of rows that are ignored or replaced, which no trigger sees.
IS_NEAR_THE_LARGEST: Final = " OR ".join(
    f"{each} > {LARGEST_ID - _MANY}"
    for each in (
        "new.{key}",
        "(SELECT max({key}) FROM main.{table})",
        "(SELECT CAST(seq AS INTEGER) FROM main.sqlite_sequence WHERE name = '{text}')",
    )
)


def is_full(error: BaseException) -> bool:
    """Return whether SQLite reported SQLITE_FULL, for either the disk or a table's rowids."""
    return code_of(error) & 0xFF == sqlite3.SQLITE_FULL


def autoincrementing(own: Execute) -> list[str]:
    """Return the tables that may have AUTOINCREMENT."""
    sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND sql LIKE '%AUTOINCREMENT%'"
    return [name for (name,) in own(sql)]


def may_have_random_ids(own: Execute, statement: Inspected) -> Iterator[str]:
    """Yield the tables in which `statement` may have caused SQLite to pick a random rowid.

    These already have large rowids, and the statement can both insert and remove their rows.
    """
    for table, key in statement.written.items():
        if table not in statement.inserted or table == "sqlite_sequence":
            continue
        if not has_row(own, table, f"{key} > {_MANY}"):
            continue
        columns = {column and quoted(column) for name, column in statement.changed if name == table}
        if (
            columns & {None, key, '"ROWID"'}
            or "replace" in statement.text.lower()
            or list(own("SELECT 1 FROM sqlite_schema WHERE sql LIKE '%replace%' LIMIT 1"))
        ):
            yield table


def meets_guard(
    own: Execute, tables: Iterable[str], time: str, condition: str, repeat: Callable[[], object]
) -> bool:
    """Run a statement again, and return whether it inserts a row while `condition` holds.

    `repeat` runs the statement, and triggers on `tables` test the condition. `time` is "BEFORE" or
    "AFTER" the insert. The caller must roll back all changes.
    """
    for number, table in enumerate(tables):
        if (key := row_id_of(own, table)) is not None:
            name = quoted(table)
            when = condition.format(key=key, table=name, text=table.replace("'", "''"))
            own(_GUARD.format(number=number, time=time, table=name, condition=when, reason=_NO_IDS))
    try:
        repeat()
    except CommandError as error:
        return _NO_IDS in error.detail
    return False
