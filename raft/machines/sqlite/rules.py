"""The limits of a replicated SQL statement: nothing in it may differ between servers.

Every server runs each statement by itself, and all must come to the same rows. SQLite asks an
*authorizer* about each action of a statement while it is prepared. Allowed are the actions
listed here: functions whose result follows from their arguments, tables, indexes, views and
triggers of the one database. Time and chance come from the log, through functions of the machine.
"""

from __future__ import annotations

import re
import sqlite3
from typing import Final

from raft.errors import CommandError

Scalar = None | int | float | str | bytes

LENGTH_LIMIT_BYTES: Final = 16 * 1024 * 1024
"""The longest value and row; part of the contract, because a longer one is refused."""

FORBIDDEN_WORDS: Final = re.compile(r"\b(rollback|deferred)\b", re.IGNORECASE)
"""Words that versions 1 and 2 allow in no statement, not even in a literal.

OR ROLLBACK would take back the commands before this one, and a deferred constraint would
fail at a moment when it is too late to tell which command broke it.
"""


def refuse_words(sql: str) -> None:
    """Raise `CommandError` for a statement with one of the `FORBIDDEN_WORDS`."""
    if FORBIDDEN_WORDS.search(sql):
        raise CommandError("sql", "a statement must not hold the words ROLLBACK and DEFERRED")


FUNCTIONS: Final = frozenset(
    """abs char coalesce concat concat_ws format glob hex ifnull iif instr length like likelihood
    likely lower ltrim max min nullif octet_length printf quote replace round rtrim sign soundex
    substr substring trim typeof unhex unicode unlikely upper zeroblob ceil ceiling floor mod trunc
    avg count group_concat string_agg sum total cume_dist dense_rank first_value lag last_value
    lead nth_value ntile percent_rank rank row_number json json_array json_array_length
    json_each json_extract json_group_array json_group_object json_insert json_object json_patch
    json_quote json_remove json_replace json_set json_tree json_type json_valid -> ->>""".split()
)
"""Functions whose result follows from their arguments."""

DATE_FUNCTIONS: Final = frozenset("date time datetime julianday strftime unixepoch".split())
"""Functions that know the present time, unless one is given: others replace them."""

_RENAMING = frozenset(
    """sqlite_rename_table sqlite_rename_column sqlite_rename_test sqlite_rename_quotefix
    sqlite_drop_column sqlite_fail""".split()
)
"""Functions that only SQLite itself calls, for ALTER TABLE."""

LOG_FUNCTIONS: Final = frozenset("raft_time raft_index raft_random raft_uuid".split())

COMMAND_FUNCTIONS: Final = FUNCTIONS | DATE_FUNCTIONS | LOG_FUNCTIONS | _RENAMING

_INSPECTING_PRAGMAS = frozenset(
    """foreign_key_list index_info index_list index_xinfo table_info table_list
    table_xinfo""".split()
)

_INTERNAL_TABLES = frozenset({"dbstat", "sqlite_dbpage", "sqlite_stmt"})
"""These show the node's own table and statements; newer versions of SQLite make them unasked."""

_WRITING = frozenset(
    (
        sqlite3.SQLITE_CREATE_INDEX,
        sqlite3.SQLITE_CREATE_TABLE,
        sqlite3.SQLITE_CREATE_TRIGGER,
        sqlite3.SQLITE_CREATE_VIEW,
        sqlite3.SQLITE_DELETE,
        sqlite3.SQLITE_DROP_INDEX,
        sqlite3.SQLITE_DROP_TABLE,
        sqlite3.SQLITE_DROP_TRIGGER,
        sqlite3.SQLITE_DROP_VIEW,
        sqlite3.SQLITE_INSERT,
        sqlite3.SQLITE_UPDATE,
        sqlite3.SQLITE_ALTER_TABLE,
        sqlite3.SQLITE_REINDEX,
    )
)
_READING = frozenset((sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_RECURSIVE))


def may_command(action: int, first: str | None, second: str | None) -> bool:
    """Tell whether a command may do `action`, whose arguments are the authorizer's."""
    if action == sqlite3.SQLITE_FUNCTION:
        return (second or "").lower() in COMMAND_FUNCTIONS
    return (action in _READING or action in _WRITING) and not _is_ours(first, second)


def may_query(action: int, first: str | None, second: str | None) -> bool:
    """Tell whether a query may do `action`."""
    if action == sqlite3.SQLITE_FUNCTION:
        # Newer versions also ask about a column's default when the column is read.
        return (second or "").lower() != "load_extension"
    if action == sqlite3.SQLITE_PRAGMA:
        return (first or "").lower() in _INSPECTING_PRAGMAS
    if action == sqlite3.SQLITE_READ and (first or "").lower() in _INTERNAL_TABLES:
        return False
    return action in _READING and not _is_ours(first, second)


def _is_ours(*names: str | None) -> bool:
    # The table of the replica's notes, which no statement may see.
    return any(name is not None and name.lower().startswith("_raft_") for name in names)
