"""Execution of one client statement, with limits on its rows and deterministic refusals."""

from __future__ import annotations

import sqlite3
from collections.abc import Generator, Iterable
from contextlib import closing
from itertools import dropwhile
from pathlib import Path
from typing import Any, Final, NamedTuple

from attrs import define

from raft.errors import CommandError, StateMachineFailed
from raft.interfaces import Value
from raft.sqlite.files import LONG_TEXT, forget_statements
from raft.sqlite.parameters import Parameters, Statement, mismatches, portable
from raft.sqlite.rules import LENGTH_LIMIT_BYTES, Scalar
from raft.sqlite.tokens import tokens, verb_of

ROWS_LIMIT: Final = 10_000
"""The most rows that are returned."""

ROWS_BYTES: Final = 1024 * 1024
"""The most bytes of the rows that a command returns."""

QUERY_BYTES: Final = LENGTH_LIMIT_BYTES + ROWS_BYTES
"""The same for a query, which must be able to return the largest row."""

# The primary codes of errors that are local to this host, its disk or its memory
# (sqlite.org/rescode.html). All others follow from the statement and the rows, and so occur on
# every node.
_LOCAL_CODES: Final = frozenset(
    (
        *(sqlite3.SQLITE_INTERNAL, sqlite3.SQLITE_PERM, sqlite3.SQLITE_BUSY),
        *(sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_READONLY),
        *(sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_FULL),
        *(sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PROTOCOL, sqlite3.SQLITE_NOTADB),
        sqlite3.SQLITE_NOLFS,
    )
)

_REBUILD: Final = (
    "; if only this node has that error, move its database's directory away, and the next start "
    "builds the database again"
)
_REFUSED_BY_FUNCTION: Final = "user-defined function raised exception"
_WRONG_TYPE: Final = 3091
"""The code of a value that a STRICT table refuses, which Python calls "unknown"."""
_MALFORMED: Final = "not one statement, or not its parameters"
"""`raft sql` of every release recognises this refusal by its word "statement"."""

_TOO_MANY_ROWS: Final = f"it returns more than {ROWS_LIMIT} rows; add a LIMIT"
_LARGE_COMMAND: Final = f"a command may return {ROWS_BYTES} bytes; select larger values in a query"
_LARGE_QUERY: Final = f"the rows have more than {QUERY_BYTES} bytes; select fewer rows or columns"
_TOO_LARGE_4: Final = f"more than {ROWS_LIMIT} rows or {ROWS_BYTES} bytes"

_SIZED: Final = (str, bytes)
_SCALARS: Final = (int, str, float, bytes, type(None))

Row = tuple[Scalar, ...]


class Answer(NamedTuple):
    """The rows of a statement, the names of its columns, and two attributes of its cursor."""

    rows: list[Value]
    columns: list[Value]
    rowcount: int
    lastrowid: int | None


@define
class ResultBudget:
    """The number of rows and bytes that one command or query may still return.

    Attributes:
        too_large: the refusal of more bytes. Without it, both limits have the one of version 4.
    """

    size_bytes: int = ROWS_BYTES
    too_large: str = ""
    rows: int = ROWS_LIMIT

    @classmethod
    def of_command(cls, version: int) -> ResultBudget:
        """Return the budget of a command, in a version of the state machine."""
        return cls(ROWS_BYTES, _LARGE_COMMAND if version >= 5 else "")

    @classmethod
    def of_query(cls) -> ResultBudget:
        """Return the budget of a query."""
        return cls(QUERY_BYTES, _LARGE_QUERY)

    def take(self, rows: int, size_bytes: int) -> None:
        """Deduct `rows` and `size_bytes`. Raise `CommandError` if that exceeds the budget."""
        self.rows -= rows
        self.size_bytes -= size_bytes
        if self.rows < 0 or self.size_bytes < 0:
            text = self.too_large if self.rows >= 0 else _TOO_MANY_ROWS
            raise CommandError("too-large", text if self.too_large else _TOO_LARGE_4)

    def rows_of(self, cursor: Iterable[Row]) -> list[Value]:
        """Fetch all rows of `cursor`. Raise `CommandError` if they exceed the budget."""
        rows: list[Any] = []
        for row in cursor:
            rows.append(list(row))
            size_bytes = 0
            for each in row:
                size_bytes += len(each) if isinstance(each, _SIZED) else 9
            self.take(1, size_bytes)
        return rows


def checked_parameters(given: Any) -> Parameters:
    """Validate and return a statement's parameters. Raise `CommandError` if they are invalid."""
    if isinstance(given, (list, dict)):
        for each in given if isinstance(given, list) else given.values():
            if not isinstance(each, _SCALARS):
                break
        else:
            return given
    raise CommandError("bad-command", "parameters must be a list or dict of plain scalars")


def statements_of(command: Value) -> tuple[list[Statement], bool]:
    """Return the statements of a command, and whether it is an `execute`."""
    match command:
        case ["execute", sql, given] if isinstance(sql, str):
            return [(sql, checked_parameters(given))], True
        case ["execute", str(sql)]:
            return [(sql, [])], True
        case ["many", list(items)]:
            return [_statement(item) for item in items], False
    raise CommandError("bad-command", 'expected ["execute", sql, parameters] or many')


def _statement(item: Value) -> Statement:
    match item:
        case [sql, given] if isinstance(sql, str):
            return sql, checked_parameters(given)
        case [str(sql)]:
            return sql, []
    raise CommandError("bad-command", "each of many must be [sql, parameters]")


def run(
    connection: sqlite3.Connection, sql: str, parameters: Parameters, budget: ResultBudget
) -> Answer:
    """Run one statement, and return its answer. The rows use up `budget`.

    Raises:
        CommandError: the statement is refused, as it would be on every node.
        StateMachineFailed: SQLite failed on this host.
    """
    try:
        cursor = connection.execute(sql, parameters)
        try:
            columns: list[Value] = [each[0] for each in cursor.description or ()]
            return Answer(budget.rows_of(cursor), columns, cursor.rowcount, cursor.lastrowid)
        finally:
            cursor.close()
    except sqlite3.Error as error:
        raise refusal(error) from error
    except (sqlite3.Warning, ValueError, TypeError, OverflowError) as error:
        raise CommandError("bad-command", _MALFORMED) from error
    finally:
        if len(sql) > LONG_TEXT:
            forget_statements(connection)


def run_portably(
    connection: sqlite3.Connection, sql: str, parameters: Parameters, budget: ResultBudget
) -> Answer:
    """Run like `run`, but identically in all Python versions, and name the cause of a refusal.

    Queries use this, and commands from version 4 on.
    """
    for each in parameters if isinstance(parameters, list) else parameters.values():
        if isinstance(each, int) and not -(2**63) <= each < 2**63:
            raise CommandError("bad-command", f"{_MALFORMED}: an integer has more than 64 bits")
    try:
        text, bound = portable(sql, parameters)
        return run(connection, text, bound, budget)
    except CommandError as error:
        cause = error.__cause__
        if str(cause) == _REFUSED_BY_FUNCTION:
            text = "a function was given a text that is not UTF-8, or other wrong arguments"
            raise CommandError("sql", f"SQLITE_ERROR: {text}") from cause
        if getattr(cause, "sqlite_errorcode", 0) == _WRONG_TYPE:
            raise CommandError("sql", f"SQLITE_CONSTRAINT_DATATYPE: {cause}") from cause
        if cause is None or error.reason != "bad-command":
            raise
        raise _refusal_by_python(cause, sql, parameters) from cause


def raw_rows(
    connection: sqlite3.Connection, sql: str, parameters: Parameters
) -> Generator[Row, None, None]:
    """Yield the rows of a query, with each text as bytes, until it ends or is refused.

    The query stands for a statement that runs next, and that reports the refusal itself.

    Raises:
        CommandError: the query takes too many steps.
        StateMachineFailed: SQLite failed on this host.
    """
    connection.text_factory = bytes
    try:
        with closing(connection.execute(*portable(sql, parameters))) as cursor:
            yield from cursor
    except sqlite3.Error as error:
        found = refusal(error)
        if not isinstance(found, CommandError) or found.reason == "too-long":
            raise found from error
    except (CommandError, sqlite3.Warning, ValueError, TypeError, OverflowError):
        return
    finally:
        connection.text_factory = str
        if len(sql) > LONG_TEXT:
            forget_statements(connection)


def _refusal_by_python(error: BaseException, sql: str, parameters: Parameters) -> Exception:
    """Return the refusal for an error of Python's sqlite3, whose own texts are not stable."""
    if isinstance(error, sqlite3.OperationalError):
        return CommandError("sql", "a text in the result is not UTF-8; select CAST(... AS BLOB)")
    if isinstance(error, UnicodeError):
        return CommandError("sql", "the statement fails at a text that is not UTF-8")
    if not isinstance(error, sqlite3.Error):
        return StateMachineFailed(f"{type(error).__name__} interrupted a statement")
    several = 'it has more than one statement; send several as one "many"'
    # Only a trigger has semicolons of its own, and it has no placeholders.
    rest = list(dropwhile(";".__ne__, dropwhile(";".__eq__, tokens(sql))))
    if "\0" in sql:
        reason = "it has a NUL character; pass such a text as a parameter"
    elif len(rest) > 1 and verb_of(sql) != "create":
        reason = several
    else:
        reason = next(mismatches(sql, parameters), several)
    return CommandError("bad-command", f"{_MALFORMED}: {reason}")


def local_failure(error: sqlite3.Error, directory: Path) -> StateMachineFailed:
    """Return the exception that stops a node for an error of its database in `directory`."""
    if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL:
        return StateMachineFailed(
            f"SQLite says SQLITE_FULL: {error}; free space on the disk of {directory}, and start "
            "the node again"
        )
    return StateMachineFailed(f"SQLite says {type(error).__name__}: {error}")


def refusal(error: sqlite3.Error) -> CommandError | StateMachineFailed:
    """Return the exception to raise for an error of SQLite.

    It is `StateMachineFailed` if the cause is local to this host, such as its disk. Otherwise it is
    a `CommandError`, which every node gets alike.
    """
    code = getattr(error, "sqlite_errorcode", None)
    if code is None:
        return CommandError("bad-command", _MALFORMED)
    if code & 0xFF in _LOCAL_CODES:
        remedy = _REBUILD if code == sqlite3.SQLITE_CORRUPT_INDEX else ""
        return StateMachineFailed(f"SQLite says {error.sqlite_errorname}: {error}{remedy}")
    if code & 0xFF == sqlite3.SQLITE_INTERRUPT:
        return CommandError("too-long", "it takes too many steps; add an index or a limit")
    # Any failure to prepare is called SCHEMA if the connection has to read a schema again.
    is_unprepared = code & 0xFF in (sqlite3.SQLITE_SCHEMA, sqlite3.SQLITE_AUTH)
    name = "SQLITE_ERROR" if is_unprepared else error.sqlite_errorname
    text = str(error)
    if text == _REFUSED_BY_FUNCTION:
        text = "a function is not the same on every server, or does not take these arguments"
    return CommandError("sql", f"{name}: {text}")
