"""The restrictions on a command's statements, from version 2 of the state machine on.

Healthy nodes hold the same rows, but their files differ: one node has applied every command, and
another started from a snapshot. Version 1 lets a command observe such differences, and lets SQLite
pick random rowids. That behaviour remains until every node supports version 2.
`docs/reference/sqlite.md` lists what a command may use.
"""

from __future__ import annotations

import re
import sqlite3
from functools import lru_cache
from itertools import pairwise
from typing import Final

from attrs import Factory, define

from raft.errors import CommandError, StateMachineFailed
from raft.sqlite.functions import function_refusal
from raft.sqlite.rules import (
    RECENT_FUNCTIONS,
    STORED_PRAGMAS,
    may_command,
    refuse_words,
    reserved,
)
from raft.sqlite.tables import Execute, quoted, row_id_of
from raft.sqlite.tokens import (
    called,
    deferrals,
    folded,
    generating,
    tokens,
    unquoted,
    verb_of,
)

COMMAND_STEPS: Final = 250_000_000
"""The most steps of SQLite's virtual machine for one command, which take a few seconds."""

STEPS_BETWEEN: Final = 10_000
"""The number of steps between two calls of the progress handler, which counts them."""

LARGEST_ID: Final = 2**63 - 1

RESULT_BYTES: Final = 17
"""The size of the answer to a statement besides its rows, which counts until version 4."""

MOST_STATEMENTS: Final = 250_000
"""The limit from version 5 on. A session may store the result, which must fit into one value."""

_EXPLAIN: Final = re.compile(
    r"(?:[\s;\ufeff]|--[^\n]*+|/\*(?>.*?\*/|.*))*+explain\b", re.IGNORECASE | re.DOTALL
)

# These tables reveal the page layout and the history of a connection (sqlite.org/vtablist.html).
# PRAGMA is refused separately.
_INSPECTING_TABLES: Final = frozenset(
    "dbstat sqlite_dbpage sqlite_stmt bytecode tables_used fts3tokenize".split()
)
_SCHEMA_TABLES: Final = frozenset(
    "sqlite_master sqlite_schema sqlite_temp_master sqlite_temp_schema".split()
)
_WRITING: Final = frozenset((sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE))
_DROPPING: Final = frozenset((sqlite3.SQLITE_DROP_TABLE, sqlite3.SQLITE_DROP_INDEX))

_NO_TRANSACTIONS: Final = 'each command is a transaction; send several statements as one "many"'
_DENIALS: Final = {
    sqlite3.SQLITE_TRANSACTION: _NO_TRANSACTIONS,
    sqlite3.SQLITE_SAVEPOINT: _NO_TRANSACTIONS,
    sqlite3.SQLITE_PRAGMA: "a command must not be a PRAGMA",
    sqlite3.SQLITE_CREATE_VTABLE: "virtual tables cannot be replicated",
}
_TEMPORARY: Final = "what is temporary exists on one connection only; use an ordinary table"
_DENIALS_4: Final = {
    sqlite3.SQLITE_ATTACH: "ATTACH is not available; a cluster has one database",
    sqlite3.SQLITE_DETACH: "DETACH is not available; a cluster has one database",
    sqlite3.SQLITE_ANALYZE: "ANALYZE is not available; statistics would let plans differ",
}
_BEFORE_A_TABLE: Final = frozenset({"from", "references", "to", "."})
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,20}|0[xX][0-9a-fA-F]{1,20}")
_DEFINITIONS: Final = (
    "SELECT type, name, sql FROM main.sqlite_schema WHERE tbl_name = ? COLLATE NOCASE"
    " AND type IN ('table', 'index') AND sql NOT NULL ORDER BY name"
)


def refuse_explanation(sql: str) -> None:
    """Raise `CommandError` for EXPLAIN, whose output depends on the page layout and the build."""
    if _EXPLAIN.match(sql):
        raise CommandError("sql", "a command must not be EXPLAIN; use a query")


def refuse_vacuum(sql: str) -> None:
    """Raise `CommandError` for VACUUM, which may change rowids and needs its own transaction."""
    if verb_of(sql) == "vacuum":
        raise CommandError(
            "sql",
            "VACUUM is not available, and new rows reuse the free pages. To shrink the database, "
            "stop its writers, and run `raft sql dump FILE` and `raft sql load --replace FILE`. "
            "For a copy, run `raft sql dump --database FILE`",
        )


def refuse_reserved(sql: str) -> None:
    """Raise `CommandError` if `sql` uses a `_raft_` name where SQLite's authorizer is not asked.

    These are a foreign key, the new name of a table, and the source of INSERT ... SELECT *.
    """
    if "_raft_" in sql.lower():
        for before, word in pairwise(tokens(sql)):
            if before in _BEFORE_A_TABLE and (reason := reserved(unquoted(word))):
                raise CommandError("sql", reason)


def refuse_deferral(sql: str) -> None:
    """Raise `CommandError` for a deferred constraint.

    It would fail only when the batch is committed, too late to determine which command violated it.
    """
    if deferrals(sql):
        raise CommandError("sql", "a foreign key must not be INITIALLY DEFERRED; leave that out")


TEXT_CHECKS: Final = {
    2: (refuse_words, refuse_explanation),
    3: (refuse_deferral, refuse_explanation),
    4: (refuse_deferral, refuse_explanation, refuse_reserved),
    5: (refuse_deferral, refuse_explanation, refuse_reserved, refuse_vacuum),
    6: (refuse_deferral, refuse_explanation, refuse_reserved, refuse_vacuum),
}
"""The checks of a statement's text, in their order, for each version that inspects statements."""


class Unclear(Exception):
    """The outcome may depend on cached statements, so the command must be rerun with fresh ones.

    A cached statement keeps its step count from earlier runs, and may refer to the tables of
    dropped triggers.
    """


@define
class Inspected:
    """A statement, and what SQLite's authorizer callbacks have revealed about it.

    Attributes:
        text: the statement with a unique prefix, since SQLite authorizes only when it prepares.
        failing: the functions that are replaced by ones that always fail. Newer versions of SQLite
            also authorize those in a column's default, at each use of the column.
        version: the state machine version whose rules apply.
        verb: the statement's first word.
        only_id: the id of the inserted row, if its last run has changed exactly one row.
        written: the tables that it inserts into or updates, by itself or by triggers, each with an
            expression for its ids, or "" until that is known.
        indexed: the tables in which it may add entries to indexes or generate columns.
        inserted: the tables that it inserts into.
        changed: the tables that it deletes from or updates, each with None or the column.
        read: the tables and views that it reads.
        denial: why the authorizer has refused it, if there is more to say than SQLite does.
    """

    text: str
    failing: frozenset[str]
    version: int
    verb: str = ""
    only_id: int | None = None
    written: dict[str, str] = Factory(dict)
    indexed: set[str] = Factory(set)
    inserted: set[str] = Factory(set)
    changed: set[tuple[str, str | None]] = Factory(set)
    read: set[str] = Factory(set)
    denial: str = ""
    _is_dropping: bool = False
    _is_altering: bool = False

    def authorize(
        self, action: int, first: str | None, second: str | None, schema: str | None
    ) -> int:
        """Allow or deny one action of the statement (sqlite.org/c3ref/set_authorizer.html).

        This also records the tables that the statement writes, and the reason for a denial. Returns
        `SQLITE_OK`, `SQLITE_DENY`, or `SQLITE_IGNORE` to make a root page number read as NULL.
        """
        if action == sqlite3.SQLITE_FUNCTION and (second or "").lower() in self.failing:
            return sqlite3.SQLITE_OK
        if self.version < 4:
            denial = _denial(action, first, second, self.version)
        else:
            denial = self._denial_4(action, first, second, schema)
        if denial is not None:
            self.denial = self.denial or denial
            return sqlite3.SQLITE_DENY
        table = (first or "").lower()
        if action == sqlite3.SQLITE_READ:
            self.read.add(folded(first or ""))
        elif action == sqlite3.SQLITE_INSERT:
            self.inserted.add(first or "")
        elif action in (sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE):
            self.changed.add((first or "", second))
        if action in _WRITING and table not in _SCHEMA_TABLES:
            # Versions 2 and 3 look for another table if the name has a capital outside of ASCII.
            self.written[table if self.version < 4 else first or ""] = ""
            self.indexed.add(first or "")
        elif action == sqlite3.SQLITE_CREATE_INDEX:
            self.indexed.add(second or "")
        elif action in _DROPPING:
            self._is_dropping = True
        elif action == sqlite3.SQLITE_ALTER_TABLE:
            self._is_altering = True
        elif action == sqlite3.SQLITE_READ and second == "rootpage" and table in _SCHEMA_TABLES:
            # It is read as NULL. SQLite itself needs it for DROP if the file is vacuumed.
            return sqlite3.SQLITE_OK if self._is_dropping else sqlite3.SQLITE_IGNORE
        return sqlite3.SQLITE_OK

    def _denial_4(
        self, action: int, first: str | None, second: str | None, schema: str | None
    ) -> str | None:
        """Return why version 4 or a later one refuses an action, or None."""
        name = (first or "").lower()
        # However a temporary object is spelled, SQLite inserts it into the temporary schema.
        if schema == "temp" and action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_PRAGMA):
            return _TEMPORARY
        if action == sqlite3.SQLITE_PRAGMA:
            # ALTER TABLE verifies the rows with it.
            is_checking = self._is_altering and name == "quick_check"
            return None if is_checking else _pragma_denial(name, second)
        if action == sqlite3.SQLITE_FUNCTION and (second or "").startswith("sqlite_"):
            # Those that a client can call are `failing`; ALTER TABLE calls the others.
            return None
        if (denial := _denial(action, first, second, self.version)) != "":
            return denial
        if action == sqlite3.SQLITE_READ and name in _INSPECTING_TABLES:
            return f"{name} is the name of a table that SQLite fills differently on each node"
        if schema == "temp" or action == sqlite3.SQLITE_CREATE_TEMP_TRIGGER:
            return _TEMPORARY
        return _DENIALS_4.get(action) or reserved(first, second)

    def check_ids(self, own: Execute, found: dict[str, str], checked: set[str]) -> str:
        """Return the text of a refusal if a written table contains the maximum rowid, or else "".

        SQLite would pick further rowids at random (sqlite.org/autoinc.html). `found` keeps the
        expressions for the tables' ids, and `checked` the tables that have passed. Both must be
        cleared for each command, and whenever the schema may have changed.
        """
        # The only new row of such a table is the only row that could have that id.
        is_one_insert = self.only_id is not None and not self.changed
        if is_one_insert and self.only_id != LARGEST_ID and checked.issuperset(self.written):
            return ""
        for table, key in list(self.written.items()):
            if not key:
                key = found.get(table) or _id_of(own, table, self.version)
                self.written[table] = found[table] = key
            try:
                if key and has_row(own, table, f"{key} = {LARGEST_ID}"):
                    return f"{table} must not hold the id {LARGEST_ID}, behind which there is none"
            except StateMachineFailed as failure:
                if code_of(failure) != sqlite3.SQLITE_ERROR:
                    raise
                key = ""
            if not key:
                # It has no ids: a view, or a table WITHOUT ROWID.
                del self.written[table]
            elif table != "sqlite_sequence":
                checked.add(table)
        return ""

    def stored_present(self, own: Execute, functions: set[str]) -> str:
        """Return the text of a refusal if the statement may have stored 'now' in an index, or "".

        `functions` are the date functions that it called for the current time. It is refused if an
        index or a generated column of a table that it writes uses one of them.

        An index entry computed from the current time could not be found later, and SQLite would
        consider the file corrupt. Its own date functions refuse this, but our replacements cannot
        see who calls them.
        """
        for table in sorted(self.indexed):
            for kind, name, sql in own(_DEFINITIONS, (table,)):
                if used := functions & _stored_calls(kind, sql):
                    place = f"the index {name}" if kind == "index" else "a generated column"
                    return (
                        f"{place} uses {min(used)}(), so no statement that writes {table} may give "
                        f"it 'now'; outside of {place}, give it CURRENT_TIMESTAMP"
                    )
        return ""


def _denial(action: int, first: str | None, second: str | None, version: int) -> str | None:
    """Return why an authorizer action is refused from version 2 on, or None if it is allowed.

    The result is "" for an action that is refused without a reason.
    """
    is_call = action == sqlite3.SQLITE_FUNCTION
    if is_call and version >= 5 and (second or "").lower() in RECENT_FUNCTIONS:
        return None
    if not may_command(action, first, second):
        return function_refusal(second or "", version) if is_call else _DENIALS.get(action, "")
    is_inspecting = action == sqlite3.SQLITE_READ and (first or "").lower() in _INSPECTING_TABLES
    return "" if is_inspecting else None


def _pragma_denial(name: str, value: str | None) -> str | None:
    """Return why a command may not run a PRAGMA, or None if it may.

    The PRAGMAs that change a setting never get here, because `migration_of` replaces them.
    """
    if name in STORED_PRAGMAS:
        if value is None or _is_of_32_bits(value):
            return None
        return f"PRAGMA {name} takes an integer of 32 bits; SQLite would store 0 for another value"
    if name == "foreign_key_check" and value is not None:
        return None
    return (
        f"this PRAGMA {name} is not available; a command may use user_version, application_id and "
        "foreign_key_check, and turn foreign_keys and legacy_alter_table ON or OFF for a migration"
    )


def _is_of_32_bits(text: str) -> bool:
    if not _INTEGER.fullmatch(text):
        return False
    return -(2**31) <= int(text, 16 if "x" in text.lower() else 10) < 2**31


@lru_cache(256)
def _stored_calls(kind: str, sql: str) -> frozenset[str]:
    """Return the functions that an index, or the generated columns of a table, may call.

    `sql` is the CREATE statement, and `kind` is "index" or "table".
    """
    words = list(tokens(sql))
    if kind == "table":
        return frozenset(called(generating(words)))
    # Skip the table's name, which precedes the first parenthesis.
    return frozenset(called(words[words.index("(") :]))


def _id_of(own: Execute, table: str, version: int) -> str:
    """Return an SQL expression for the rowids of `table`, or "" if no statement can set one."""
    if table == "sqlite_sequence":
        return "CAST(seq AS INTEGER)"
    return "_rowid_" if version < 4 else row_id_of(own, table) or ""


def has_row(own: Execute, table: str, condition: str) -> bool:
    """Return whether any row of `table` meets `condition`."""
    return bool(list(own(f"SELECT 1 FROM main.{quoted(table)} WHERE {condition} LIMIT 1")))  # noqa: S608


def code_of(error: BaseException) -> int:
    """Return the SQLite error code of `error.__cause__`, or 0 if it has none."""
    return getattr(error.__cause__, "sqlite_errorcode", 0)
