"""Queries: small ones in the reactor's thread, all others on a read view in another thread.

SQLite can be interrupted only between two steps of its virtual machine
(sqlite.org/c3ref/interrupt.html), and one step may take seconds, such as LIKE with a long pattern
or hex of a large value. So the reactor's thread abandons a query as soon as it meets such a
function or a long value, or takes many steps. A read view is a read transaction, which in WAL mode
blocks no write.
"""

from __future__ import annotations

import math
import os
import re
import secrets
import sqlite3
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final, NoReturn

from zope.interface import implementer

from raft.errors import CommandError, StateMachineFailed
from raft.interfaces import IReadView, LongQuery, Value
from raft.sqlite.advice import datetime_among
from raft.sqlite.callbacks import FunctionRefused
from raft.sqlite.files import connection
from raft.sqlite.parameters import Statement
from raft.sqlite.rules import (
    CONNECTION_FUNCTIONS,
    LENGTH_LIMIT_BYTES,
    LOG_FUNCTIONS,
    query_refusal,
)
from raft.sqlite.schema_check import check_schema
from raft.sqlite.statements import ResultBudget, checked_parameters, run_portably
from raft.sqlite.tokens import verb_of

# The reactor's thread tries only queries of few steps, none of which takes longer than copying a
# value. The limit on the query's length bounds the steps during which SQLite cannot be interrupted.
_SMALL_TEXT: Final = 1000
_SMALL_STEPS: Final = 2000
_SMALL_VALUE_BYTES: Final = 64 * 1024
_SMALL_FUNCTIONS: Final = frozenset(
    "abs avg coalesce count ifnull iif length max min nullif round sum total typeof".split()
)

_COUNTED_STEPS: Final = 10_000
"""The steps between two checks of a query with a limit on its steps."""
_UNCOUNTED_STEPS: Final = 1_000_000
"""The same for an unlimited query. Each check waits for the GIL, which the reactor may hold."""

_UNAVAILABLE: Final = {
    **dict.fromkeys(LOG_FUNCTIONS, "is available only in a command"),
    **{
        name: f"would describe another connection than that of your command; {remedy}"
        for name, remedy in CONNECTION_FUNCTIONS.items()
    },
}
"""These fail only when they are called, so that a default or a plan may have them."""

_UNDECODABLE: Final = re.compile(r"Could not decode to UTF-8 (column '.*?') with")


def _schema(query: Value) -> list[Value] | None:
    match query:
        case ["check_schema", list(statements)]:
            return statements
    return None


def statement_of(query: Value, is_logged: bool = False) -> Statement:
    """Return the statement of a query; raise `CommandError` if it has none.

    With `is_logged`, a command runs the query, so the text of a refusal must never change.
    """
    match query:
        case ["query", sql, given] if isinstance(sql, str):
            try:
                return sql, checked_parameters(given)
            except CommandError:
                if not is_logged and (text := datetime_among(given)):
                    raise CommandError("sql", text) from None
                raise
        case ["query", str(sql)]:
            return sql, []
    raise CommandError("bad-command", 'expected ["query", sql, parameters]')


def answer_to(database: sqlite3.Connection, statement: Statement, budget: ResultBudget) -> Value:
    """Run a query's statement, and return its columns and rows."""
    try:
        rows, columns, *_ = run_portably(database, *statement, budget)
    except CommandError as error:
        if found := _UNDECODABLE.match(str(error.__cause__)):
            raise CommandError("sql", f"{found[1]}: {error.detail}") from error
        raise
    return {"columns": columns, "rows": rows}


class _Reader:
    """A connection that lets clients only read."""

    def __init__(self, path: Path, is_small: bool = False) -> None:
        self.connection = connection(path, any_thread=True)
        self._is_small = is_small
        self._is_own = self._is_plan = False
        self._plans = count()
        # SQLite does not ask the authorizer about a statement that is prepared already.
        self._mark = f" -- {secrets.token_hex(16)}"
        self._denial = ""
        self.own("PRAGMA query_only = ON")
        self.own("PRAGMA foreign_keys = ON")
        # Otherwise older versions take a schema with a JSON function for malformed.
        self.own("PRAGMA trusted_schema = ON")
        self.connection.set_authorizer(self._authorize)
        for name in _UNAVAILABLE:
            self.connection.create_function(name, 0, partial(self._refuse, name))

    def _refuse(self, name: str) -> NoReturn:
        # Python does not pass the text of the exception on to SQLite.
        self._denial = f"{name}() {_UNAVAILABLE[name]}"
        raise FunctionRefused(self._denial)

    def _authorize(self, action: int, first: str | None, second: str | None, *_: object) -> int:
        if self._is_own:
            return sqlite3.SQLITE_OK
        denial = query_refusal(action, first, second, self._is_plan)
        self._denial = self._denial or denial
        is_long = action == sqlite3.SQLITE_FUNCTION and second not in _SMALL_FUNCTIONS
        # Plans and some PRAGMAs come from the schema that was read last. A view reads it first.
        needs_schema = self._is_plan or action == sqlite3.SQLITE_PRAGMA
        needs_view = self._is_small and (is_long or needs_schema)
        return sqlite3.SQLITE_DENY if denial or needs_view else sqlite3.SQLITE_OK

    def own(self, sql: str) -> None:
        self._is_own = True
        try:
            self.connection.execute(sql + self._mark).fetchall()
        finally:
            self._is_own = False

    def ask(self, statement: Statement) -> Value:
        sql, parameters = statement
        self._denial, self._is_plan = "", verb_of(sql) == "explain"
        if self._is_plan:
            # A cached EXPLAIN would keep its plan after a change of the schema.
            sql = f"/*{next(self._plans)}*/{sql}"
        budget = ResultBudget() if self._is_small else ResultBudget.of_query()
        try:
            return answer_to(self.connection, (sql, parameters), budget)
        except CommandError as error:
            if self._denial and error.reason == "sql":
                raise CommandError("sql", f"SQLITE_ERROR: {self._denial}") from error
            raise


@implementer(IReadView)
class ReadView:
    """A view of the rows that were committed when it was opened."""

    def __init__(self, queries: Queries, reader: _Reader, most_steps: int | None) -> None:
        """Begin a read transaction on `reader`, which is returned to `queries` on closing."""
        self._queries, self._reader = queries, reader
        self._most_steps = math.inf if most_steps is None else most_steps
        self._steps_between = _UNCOUNTED_STEPS if most_steps is None else _COUNTED_STEPS
        self._steps = self._deadline = math.inf
        self._is_interrupted = False
        self._version = queries.version()
        reader.own("BEGIN")
        # A transaction takes its snapshot at its first read.
        reader.own("SELECT 1 FROM sqlite_schema LIMIT 1")
        reader.connection.set_progress_handler(self._is_too_long, self._steps_between)

    def query(self, query: Value, timeout_seconds: float) -> Value:
        """Return the answer to a query; raise `CommandError` if it is refused or times out."""
        if not self._reader.connection.in_transaction:
            raise StateMachineFailed(
                "this query was not run, because an earlier error "
                "ended its read transaction; retry it"
            )
        self._steps, self._deadline = self._most_steps, time.monotonic() + timeout_seconds
        if (schema := _schema(query)) is not None:
            return check_schema(schema, self._version, lambda: self._is_late)
        try:
            if not self._is_late:
                return self._reader.ask(statement_of(query))
        except CommandError as error:
            if error.reason != "too-long" or not self._is_late:
                raise
        raise CommandError("too-long", "the query did not end within its timeout")

    @property
    def _is_late(self) -> bool:
        return self._is_interrupted or time.monotonic() >= self._deadline

    def _is_too_long(self) -> bool:
        self._steps -= self._steps_between
        return self._steps < 0 or self._is_late

    def interrupt(self) -> None:
        """Stop the running query after its current step, and refuse later ones."""
        # SQLite forgets an interrupt that comes just before a statement begins.
        self._is_interrupted = True
        self._reader.connection.interrupt()

    def close(self) -> None:
        """End the transaction."""
        self._reader.connection.set_progress_handler(None, 0)
        self._queries.release(self._reader)


class Queries:
    """The connections that answer queries to one database file.

    Attributes:
        version: returns the active version of the state machine.
        view_count: the number of views that are open.
    """

    def __init__(self, path: Path, version: Callable[[], int]) -> None:
        """Open the database at `path`."""
        self._path, self.version = path, version
        self._small = _Reader(path, is_small=True)
        self._file = path.stat()
        self._pauses = 0
        self._limit_small()
        self._idle: list[_Reader] = []
        self._is_closed = False
        self.view_count = 0

    @property
    def is_lost(self) -> bool:
        """Whether the file was deleted or moved, so that a new connection would not open it."""
        try:
            return not os.path.samestat(self._file, self._path.stat())
        except (FileNotFoundError, NotADirectoryError):
            return True

    def _limit_small(self) -> None:
        # The limits hold for the schema's own texts too, whenever SQLite reads them again.
        small = self._small.connection
        small.set_progress_handler(None, 0)
        small.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, LENGTH_LIMIT_BYTES)
        self._small.own("SELECT 1 FROM sqlite_schema LIMIT 1")
        small.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _SMALL_VALUE_BYTES)
        small.set_progress_handler(self._is_not_small, _SMALL_STEPS)

    def _is_not_small(self) -> bool:
        # A cached statement keeps its earlier step count, so the first call may come early.
        self._pauses += 1
        return self._pauses > 1

    def quick(self, query: Value) -> Value:
        """Answer a query in the caller's thread if it is cheap; raise `LongQuery` otherwise.

        A query that SQLite refuses raises `LongQuery` too, so that a view can report the error.
        """
        if _schema(query) is not None:
            raise LongQuery
        statement = statement_of(query)
        if len(statement[0]) <= _SMALL_TEXT:
            self._pauses = 0
            # If it is refused for any reason, a view gives the right error.
            try:
                return self._small.ask(statement)
            except CommandError:
                self._limit_small()
        raise LongQuery

    def view(self, most_steps: int | None) -> ReadView:
        """Return a view of the committed rows, with a limit of `most_steps` for each query."""
        if not self._idle and self.is_lost:
            raise CommandError(
                "sql", "SQLITE_CANTOPEN: the database was deleted or moved; see raft status"
            )
        reader = self._idle.pop() if self._idle else _Reader(self._path)
        try:
            view = ReadView(self, reader, most_steps)
        except BaseException:
            reader.connection.close()
            raise
        self.view_count += 1
        return view

    def release(self, reader: _Reader) -> None:
        """End the transaction of a view's connection, and keep it for reuse, or else close it."""
        self.view_count -= 1
        if not self._is_closed:
            with suppress(sqlite3.Error):
                reader.own("ROLLBACK")
                self._idle.append(reader)
                return
        reader.connection.close()

    def close(self) -> None:
        """Close the connections; that of an open view is closed with the view."""
        self._is_closed = True
        for reader in (self._small, *self._idle):
            reader.connection.close()
        self._idle.clear()
