"""The rules for replicated SQL statements, whose effects must be the same on every node.

Every node runs each statement itself, and all must end up with the same rows. SQLite asks an
*authorizer* about each action of a statement while preparing it. The allowed actions are listed
here: deterministic functions, and the tables, indexes, views and triggers of the one database. Time
and randomness come from the log, through functions that the state machine provides.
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

OR ROLLBACK would roll back the batch's earlier commands, and a deferred constraint would fail too
late to determine which command violated it.
"""


def refuse_words(sql: str) -> None:
    """Raise `CommandError` if `sql` has the word ROLLBACK or DEFERRED, even in a literal."""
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

FIRST_RELEASES: Final = {
    name: (3, minor)
    for minor, names in {
        41: "unhex",
        42: "json_error_position",
        43: "octet_length timediff",
        44: "concat concat_ws string_agg",
        45: """jsonb jsonb_array jsonb_extract jsonb_group_array jsonb_group_object jsonb_insert
            jsonb_object jsonb_patch jsonb_remove jsonb_replace jsonb_set""",
        46: "json_pretty",
        48: "if",
        50: "unistr unistr_quote",
        51: "jsonb_each jsonb_tree",
        52: "json_array_insert jsonb_array_insert",
    }.items()
    for name in names.split()
}
"""The allowed functions that SQLite 3.40 lacks, each with the version that has brought it."""

RECENT_FUNCTIONS: Final = frozenset(FIRST_RELEASES) - FUNCTIONS
"""Those that commands may call only from version 5 of the state machine on."""

CONNECTION_FUNCTIONS: Final = {
    "last_insert_rowid": "add RETURNING to the INSERT",
    "changes": 'use "rowcount" in the result of the command',
    "total_changes": 'use "changes" in the result of the command',
}
"""Functions that report what one connection has done, each with its replacement."""

VARYING_FUNCTIONS: Final = frozenset(CONNECTION_FUNCTIONS).union(
    """random randomblob load_extension subtype sqlite_compileoption_get sqlite_compileoption_used
    sqlite_log sqlite_offset sqlite_source_id sqlite_version acos acosh asin asinh atan atan2 atanh
    cos cosh degrees exp ln log log10 log2 pi pow power radians sin sinh sqrt tan tanh""".split()
)
"""Functions that depend on the host, its C library, the build of SQLite or the connection."""

OPTIONAL_FUNCTIONS: Final = re.compile(
    "(fts[35]|geopoly|icu|percentile|rtree).*|bm25|highlight|match|matchinfo|median|offsets"
    "|optimize|regexp|snippet"
)
"""Matches the functions of extensions, which two builds of one version need not both have."""

DATE_FUNCTIONS: Final = frozenset("date time datetime julianday strftime unixepoch".split())
"""Functions that use the current time unless given a time. The state machine replaces them."""

_RENAMING = frozenset(
    """sqlite_rename_table sqlite_rename_column sqlite_rename_test sqlite_rename_quotefix
    sqlite_drop_column sqlite_fail""".split()
)
"""Functions that only SQLite itself calls, for ALTER TABLE."""

LOG_FUNCTIONS: Final = frozenset("raft_time raft_index raft_random raft_uuid".split())

COMMAND_FUNCTIONS: Final = FUNCTIONS | DATE_FUNCTIONS | LOG_FUNCTIONS | _RENAMING

_INSPECTING_PRAGMAS = frozenset(
    """foreign_key_check foreign_key_list index_info index_list index_xinfo table_info table_list
    table_xinfo""".split()
)

STORED_PRAGMAS: Final = frozenset({"user_version", "application_id"})
"""Numbers in the header of the file, which are part of the replicated state."""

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
_CHANGING_ROWS = frozenset((sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE))
_READING = frozenset((sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_RECURSIVE))


def may_command(action: int, first: str | None, second: str | None) -> bool:
    """Return whether a command may perform `action`, given the authorizer's arguments."""
    if action == sqlite3.SQLITE_FUNCTION:
        return (second or "").lower() in COMMAND_FUNCTIONS
    return (action in _READING or action in _WRITING) and not reserved(first, second)


def query_refusal(action: int, first: str | None, second: str | None, is_plan: bool) -> str:
    """Return why a query may not do `action`, or "" if it may. `is_plan` is true for EXPLAIN."""
    name = (first or "").lower()
    if action == sqlite3.SQLITE_FUNCTION:
        # Newer versions also ask about a column's default when the column is read.
        is_loading = (second or "").lower() == "load_extension"
        return "load_extension() is not available" if is_loading else ""
    if action == sqlite3.SQLITE_PRAGMA:
        return _pragma_refusal(name, second)
    if action == sqlite3.SQLITE_READ and name in _INTERNAL_TABLES:
        return f"{name} shows the node's own data, and is not available"
    # Older versions ask this at the first use of a function such as json_each, and write nothing.
    if (action, name) == (sqlite3.SQLITE_UPDATE, "sqlite_master"):
        return ""
    if is_plan and action not in _READING | _CHANGING_ROWS:
        return "EXPLAIN is available only for SELECT, INSERT, UPDATE and DELETE"
    if not is_plan and action not in _READING:
        return "a query may only read; send this statement as a command"
    return reserved(first, second)


def _pragma_refusal(name: str, value: str | None) -> str:
    if name in STORED_PRAGMAS or name == "foreign_keys":
        return "" if value is None else f"a query may only read; set PRAGMA {name} in a command"
    if name in _INSPECTING_PRAGMAS:
        return ""
    available = ", ".join(sorted({*_INSPECTING_PRAGMAS, *STORED_PRAGMAS, "foreign_keys"}))
    return f"PRAGMA {name} is not available; a query may use {available}"


def reserved(*names: str | None) -> str:
    """Return the text of a refusal if one of `names` begins with `_raft_`, or else ""."""
    # The table of the replica's notes has such a name.
    for each in names:
        if each and each.lower().startswith("_raft_"):
            return f"{each}: names that begin with _raft_ belong to the node"
    return ""
