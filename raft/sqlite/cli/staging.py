"""The private staging copy in which `raft sql load` builds and validates a database.

An invalid file therefore never reaches a node, and the user's file is only read.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path
from typing import Final

import click

from raft.cli.progress import progress
from raft.sqlite.cli.originals import copy_database
from raft.sqlite.cli.scripts import ScriptStatement, statements, text_chunks
from raft.sqlite.commands import LARGEST_ID
from raft.sqlite.rules import FIRST_RELEASES, LOG_FUNCTIONS
from raft.sqlite.tables import quoted, row_id_of
from raft.sqlite.tokens import deferrals, tokens

SHOWN_CHARACTERS: Final = 160

_COLUMNS: Final = "SELECT name FROM pragma_table_info(?)"
_DATABASE: Final = b"SQLite format 3\0"
_OTHER_FORMATS: Final = {
    b"RAFTBAK\n": "a backup; use `raft restore`",
    b"\x1f\x8b": "compressed; use `gzip -dc FILE | raft sql load -`",
    b"\xfd7zXZ": "compressed; use `xz -dc FILE | raft sql load -`",
    b"\x28\xb5\x2f\xfd": "compressed; use `zstd -dc FILE | raft sql load -`",
    b"PK\x03\x04": "a ZIP archive; unpack it",
}
_STEPS_BETWEEN_SIGNALS: Final = 100_000

_STORAGE_PRAGMAS: Final = frozenset(
    """analysis_limit auto_vacuum busy_timeout cache_size cache_spill checkpoint_fullfsync
    data_store_directory default_cache_size fullfsync hard_heap_limit incremental_vacuum
    journal_mode journal_size_limit locking_mode max_page_count mmap_size optimize page_size
    schema_version secure_delete soft_heap_limit synchronous temp_store temp_store_directory threads
    wal_autocheckpoint wal_checkpoint""".split()
)
"""PRAGMAs that are skipped, because the nodes decide how their files are stored.

All other PRAGMAs are executed, because they may affect the rows that a script produces.
"""

_LASTING_PRAGMAS: Final = {
    "recursive_triggers": "PRAGMA recursive_triggers",
    "case_sensitive_like": "SELECT 'a' NOT LIKE 'A'",
}
"""Settings on which a schema may rely, each with a query that returns whether it is on."""

_NO_STATISTICS: Final = re.compile(r"no such table: (main\.)?sqlite_stat[0-9]")

_ESCAPE: Final = re.compile(r"\\(?:\\|u?([0-9a-fA-F]{4})|\+([0-9a-fA-F]{6})|U([0-9a-fA-F]{8}))")

SCHEMA: Final = r"""SELECT type, name, sql FROM sqlite_schema
WHERE sql NOT NULL AND name NOT LIKE 'sqlite\_%' ESCAPE '\' AND name != '_raft_notes'
ORDER BY instr('table index view trigger', type), rowid"""
"""The user's part of a schema, in an order in which it can be created."""


def shortened(sql: str) -> str:
    """Return the beginning of a statement, on one line."""
    text = " ".join(sql[: 20 * SHOWN_CHARACTERS].split())
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}..."


def not_loaded(reason: str) -> click.ClickException:
    """Return the error of a load that has changed nothing."""
    return click.ClickException(f"nothing was loaded: {reason}")


@contextmanager
def private_database(path: Path) -> Iterator[sqlite3.Connection]:
    """Open a database that nobody else uses, and that need not survive a crash."""
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        # Python handles signals only while it runs Python code, so this lets Ctrl-C interrupt a
        # long statement.
        database.set_progress_handler(lambda: False, _STEPS_BETWEEN_SIGNALS)
        if sqlite3.sqlite_version_info < FIRST_RELEASES["unistr"]:
            database.create_function("unistr", 1, _unistr, deterministic=True)
        for name in LOG_FUNCTIONS:
            database.create_function(name, 0, _only_in_the_cluster)
        try:
            database.execute("PRAGMA synchronous = OFF")
            database.execute("PRAGMA journal_mode = MEMORY")
            yield database
        except sqlite3.Error as error:
            _pass_on_local_error(error, path)
            raise


def _pass_on_local_error(error: Exception, path: Path) -> None:
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    if code == sqlite3.SQLITE_INTERRUPT:
        raise click.Abort from error
    if code in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR):
        raise click.ClickException(
            f"{path.parent}: {error}; set TMPDIR to use another directory for temporary files"
        ) from error


def _unistr(text: str) -> str:
    """Implement unistr(), which newer versions of SQLite use to dump control characters."""
    return _ESCAPE.sub(lambda at: chr(int(at[at.lastindex], 16)) if at.lastindex else "\\", text)


def _only_in_the_cluster() -> None:
    raise ValueError("this function is available only in the cluster")


def stage(source: Path, name: str, copy: Path) -> list[str]:
    """Build the database `copy` from `source`, a database or SQL script; return any warnings.

    `name` is what messages call the source.
    """
    with source.open("rb") as file:
        head = file.read(len(_DATABASE))
    for magic, what in _OTHER_FORMATS.items():
        if head.startswith(magic):
            raise not_loaded(f"{name} is {what}")
    with progress("Reading", source.stat().st_size) as done:
        if head != _DATABASE:
            with private_database(copy) as database:
                return _run_script(source, name, database, copy, done)
        try:
            is_whole = copy_database(source, copy, done)
        except sqlite3.Error as error:
            _pass_on_local_error(error, copy)
            raise
    if not is_whole:
        raise not_loaded(f"{name} changed while it was read; stop the programs that write to it")
    return []


def _run_script(
    source: Path, name: str, database: sqlite3.Connection, copy: Path, done: Callable[[int], object]
) -> list[str]:
    # A script must not write to any other file.
    database.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
    database.text_factory = bytes
    cursor = database.cursor()
    with source.open("rb") as file:

        def chunks() -> Iterator[str]:
            for chunk in text_chunks(file):
                done(file.tell())
                yield chunk

        for statement in statements(chunks()):
            try:
                if statement.sql.startswith("INSERT") or _is_wanted(statement.sql):
                    # A statement with RETURNING ends only with its last row.
                    for _ in cursor.execute(statement.sql):
                        pass
            except (sqlite3.Error, sqlite3.Warning, ValueError) as error:
                _pass_on_local_error(error, copy)
                # Only some builds have all tables of statistics, and `prepare` drops them anyway.
                if not _NO_STATISTICS.fullmatch(str(error)):
                    raise _failed(name, statement, error) from error
    if database.in_transaction:
        raise not_loaded(f"{name} ends before its COMMIT, so it is incomplete; dump it again")
    return [
        f"PRAGMA {setting} was on for the script, but is off in the cluster"
        for setting, sql in _LASTING_PRAGMAS.items()
        if database.execute(sql).fetchall() == [(1,)]
    ]


def _is_wanted(sql: str) -> bool:
    """Return whether to execute a script's statement; raise `ValueError` if it is not allowed."""
    words = [word.strip("\"'`[]") for word in islice(tokens(sql), 4)]
    match words:
        case ["pragma", _, ".", setting] | ["pragma", setting, *_]:
            return setting not in _STORAGE_PRAGMAS
        case ["vacuum", *rest] if "into" not in rest:
            return False
        case ["create", "table", "sqlite_sequence" | "sqlite_stat1" | "sqlite_stat4", *_]:
            return False
        case ["rollback", *rest] if "to" not in rest:
            raise ValueError(
                "the script rolls back its own work, as the dump of a damaged file does"
            )
        case ["create", "temp" | "temporary", *_] | ["create", "virtual", *_]:
            raise ValueError(f"{words[1]} objects cannot be replicated")
        case [".", *_]:
            raise ValueError("this is a command of the sqlite3 shell, not SQL")
    return True


def _failed(name: str, statement: ScriptStatement, error: Exception) -> click.ClickException:
    reason = str(error)
    if isinstance(error, UnicodeError):
        reason = "the text is not UTF-8; convert the script, or load the database file itself"
    return not_loaded(f"{name}, line {statement.line}: {reason}, in: {shortened(statement.sql)}")


def make_keys_immediate(database: sqlite3.Connection) -> None:
    """Change each INITIALLY DEFERRED to INITIALLY IMMEDIATE; reopen the database afterwards."""
    database.execute("PRAGMA writable_schema = ON")
    for kind, name, sql in database.execute(SCHEMA).fetchall():
        for start, end in reversed(deferrals(sql)):
            sql = f"{sql[:start]}IMMEDIATE{sql[end:]}"
        database.execute(
            "UPDATE sqlite_schema SET sql = ? WHERE type = ? AND name = ?", (sql, kind, name)
        )


def prepare(database: sqlite3.Connection, name: str) -> list[str]:
    """Check the staged database, and adapt it for the nodes; return foreign key warnings.

    This drops SQLite's statistics tables and recreates the state machine's metadata table. It
    raises `click.ClickException` if the database is damaged, or a table holds the maximum rowid.
    `name` is what messages call the source.
    """
    # These import the replica and Twisted, which would triple the start of `raft sql STATEMENT`.
    from raft.sqlite import computed_indexes
    from raft.sqlite.machine import MAKE_NOTES

    # Statistics would let query plans differ between a node that has read them and one that has
    # not.
    ours = "name GLOB 'sqlite_stat[0-9]' OR name = '_raft_notes'"
    for (table,) in database.execute(f"SELECT name FROM sqlite_schema WHERE {ours}").fetchall():  # noqa: S608
        database.execute(f"DROP TABLE {table}")
    database.execute(MAKE_NOTES)
    _check_integrity(database, name)
    computed_indexes.record_writer(database.execute)
    warnings = []
    for table in [each for kind, each, _ in database.execute(SCHEMA) if kind == "table"]:
        if _has_the_largest_id(database, table):
            raise not_loaded(
                f"{table} holds the id {LARGEST_ID}, the maximum rowid, after which SQLite picks "
                "rowids at random"
            )
        if broken := _broken_keys(database, table):
            warnings.append(f"table {table}: {broken}; the cluster enforces foreign keys on writes")
    return warnings


def broken_triggers(schema: list[tuple[str, str, str]]) -> list[str]:
    """Return a warning for each trigger that uses a missing table, column or function.

    SQLite looks for these only when it compiles a statement that fires the trigger. So this
    compiles such a statement for one trigger at a time, in an empty database.
    """
    warnings = []
    with private_database(Path(":memory:")) as empty:
        for kind, name, sql in schema:
            try:
                empty.execute(sql)
                if kind == "trigger":
                    _compile_trigger(empty, name, sql)
            except sqlite3.OperationalError as error:
                # Other errors may come from the absence of the other triggers.
                if kind == "trigger" and re.search("no such |has no column", str(error)):
                    warnings.append(f"writes that fire the trigger {name} will fail: {error}")
            if kind == "trigger":
                empty.execute(f"DROP TRIGGER IF EXISTS {quoted(name)}")
    return warnings


def _compile_trigger(database: sqlite3.Connection, name: str, sql: str) -> None:
    own = "SELECT tbl_name FROM sqlite_schema WHERE type = 'trigger' AND name = ?"
    ((table,),) = database.execute(own, (name,))
    columns = [quoted(it) for (it,) in database.execute(_COLUMNS, (table,))]
    changes = ", ".join(f"{each} = {each}" for each in columns)
    firing = {
        "insert": f"INSERT INTO {quoted(table)} DEFAULT VALUES",
        "update": f"UPDATE {quoted(table)} SET {changes}",  # noqa: S608 -- Quoted.
        "delete": f"DELETE FROM {quoted(table)}",  # noqa: S608 -- Quoted.
    }
    event = next(word for word in tokens(sql) if word in firing)
    # The comment keeps Python from reusing the statement that was compiled for another trigger.
    database.execute(f"EXPLAIN {firing[event]} -- {name.encode().hex()}").fetchall()


def _check_integrity(database: sqlite3.Connection, name: str) -> None:
    from raft.sqlite import computed_indexes

    # A CHECK may depend on the current time, and need only hold when its row is written.
    database.execute("PRAGMA ignore_check_constraints = ON")
    check = "PRAGMA integrity_check(1)"
    ((verdict,),) = database.execute(check).fetchall()
    if verdict != "ok":
        # Another version of SQLite may have computed other entries, which is not damage.
        try:
            for index in computed_indexes.computed_indexes(database.execute):
                computed_indexes.rebuild(database.execute, index)
            ((verdict,),) = database.execute(check).fetchall()
        except computed_indexes.IndexNotRebuilt as error:
            raise not_loaded(f"{name}: {error.args[0]}") from error
        except sqlite3.DatabaseError as error:
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_CORRUPT:
                raise
    if verdict != "ok":
        raise not_loaded(
            f"{name} is damaged: {verdict}; `.recover` in the sqlite3 shell can salvage what is "
            "left"
        )


def _has_the_largest_id(database: sqlite3.Connection, table: str) -> bool:
    row_id = row_id_of(database.execute, table)
    sql = f"SELECT 1 FROM {quoted(table)} WHERE {row_id} = {LARGEST_ID}"  # noqa: S608 -- Quoted.
    return row_id is not None and bool(database.execute(sql).fetchall())


def _broken_keys(database: sqlite3.Connection, table: str) -> str:
    try:
        count, parent = database.execute(
            "SELECT count(*), min(parent) FROM pragma_foreign_key_check(?)", (table,)
        ).fetchone()
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
            raise
        return str(error)
    return f"{count} of its references lead to no row, for example in {parent}" if count else ""
