"""Queries, each bounded in time: the reactor waits for a thread, and not for long.

SQLite can be interrupted between two steps of its machine only (sqlite.org/c3ref/interrupt.html),
and one step may take seconds: LIKE with a long pattern, or hex of a large value. Python gives its
lock away meanwhile. So a query that does not end in time is given up with its thread, and the next
query gets another thread.

To ask a thread costs more than a small query does. So each query is tried in the reactor's thread
first, and given up there as soon as it meets a long value or takes many steps.
"""

from __future__ import annotations

import math
import sqlite3
import time
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Final

from raft.errors import CommandError
from raft.interfaces import Value
from raft.machines.sqlite.files import connection
from raft.machines.sqlite.rules import LENGTH_LIMIT_BYTES, may_query
from raft.machines.sqlite.statements import Parameters, Room, run

QUERY_SECONDS: Final = 0.05
"""The longest wait of the reactor for a query; longer if its thread has had no time to work."""

_PATIENCE: Final = 3
_ENDING_SECONDS: Final = 0.005
_MOST_GIVEN_UP: Final = 4
_STEPS_BETWEEN: Final = 10_000

# The reactor's thread tries only queries of few steps, none of which takes longer than to copy a
# value. This text bounds the steps between which SQLite cannot be interrupted.
_SMALL_TEXT: Final = 1000
_SMALL_STEPS: Final = 2000
_SMALL_VALUE_BYTES: Final = 64 * 1024
_SMALL_FUNCTIONS: Final = frozenset(
    "abs avg coalesce count ifnull iif length max min nullif round sum total typeof".split()
)

Found = tuple[list[Value], list[Value]]


class QueryThread:
    """A connection that only reads, in a thread of its own."""

    def __init__(self, path: Path, most_steps: int) -> None:
        """Open the database at `path`, for queries of at most `most_steps` each."""
        self._most_steps = most_steps
        self._steps = 0
        self._questions: SimpleQueue[tuple[str, Parameters] | None] = SimpleQueue()
        self._answers: SimpleQueue[Found | BaseException] = SimpleQueue()
        self._connection = _reading_connection(path)
        self._connection.set_progress_handler(self._is_too_long, _STEPS_BETWEEN)
        self.thread = Thread(target=self._answer, name="sqlite-reader", daemon=True)
        self.thread.start()

    def ask(self, sql: str, parameters: Parameters, seconds: float) -> Found | None:
        """Return the rows and names of columns; None if it did not end in `seconds`.

        Raises what `run` raises. Once it returned None, nothing more may be asked.
        """
        began = self._worked_seconds()
        self._questions.put((sql, parameters))
        found = self._wait(seconds)
        if found is None and self._worked_seconds() - began < seconds / 4:
            # The computer, or its disk, is busy.
            found = self._wait(_PATIENCE * seconds)
        if found is None:
            self._connection.interrupt()
            found = self._wait(_ENDING_SECONDS)
        if found is None:
            self._questions.put(None)
        if isinstance(found, BaseException):
            raise found
        return found

    def _wait(self, seconds: float) -> Found | BaseException | None:
        with suppress(Empty):
            return self._answers.get(timeout=seconds)
        return None

    def _worked_seconds(self) -> float:
        """Return the thread's processor time, if the system tells it."""
        clock_of = getattr(time, "pthread_getcpuclockid", None)
        return time.clock_gettime(clock_of(self.thread.ident)) if clock_of else math.inf

    def close(self) -> None:
        """Close the connection."""
        self._questions.put(None)
        self.thread.join()

    def _answer(self) -> None:
        while (question := self._questions.get()) is not None:
            self._steps = self._most_steps
            try:
                self._answers.put(run(self._connection, *question, Room()))
            except BaseException as error:
                self._answers.put(error)
        self._connection.close()

    def _is_too_long(self) -> bool:
        self._steps -= _STEPS_BETWEEN
        return self._steps < 0


def _reading_connection(path: Path, is_small: bool = False) -> sqlite3.Connection:
    reader = connection(path, any_thread=True)
    # Virtual tables are made at their first use, which the rules below refuse. These
    # two are harmless (sqlite.org/json1.html); SQLite may have been built without them.
    with suppress(sqlite3.OperationalError):
        reader.execute("SELECT 1 FROM json_each('[]'), json_tree('[]')").fetchall()
    reader.execute("PRAGMA query_only = ON")
    reader.execute("PRAGMA trusted_schema = OFF")

    def authorize(action: int, first: str | None, second: str | None, *_: object) -> int:
        is_long = action == sqlite3.SQLITE_FUNCTION and second not in _SMALL_FUNCTIONS
        if may_query(action, first, second) and not (is_small and is_long):
            return sqlite3.SQLITE_OK
        return sqlite3.SQLITE_DENY

    reader.set_authorizer(authorize)
    return reader


class Queries:
    """The queries to one database file, one after the other."""

    def __init__(self, path: Path, most_steps: int) -> None:
        """Open the database at `path`."""
        self._path = path
        self._most_steps = most_steps
        self._small = _reading_connection(path, is_small=True)
        self._pauses = 0
        self._limit_small()
        self._reader: QueryThread | None = None
        self._given_up: list[Thread] = []

    def _limit_small(self) -> None:
        # The limits hold for the schema's own texts too, whenever SQLite reads them again.
        self._small.set_progress_handler(None, 0)
        self._small.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, LENGTH_LIMIT_BYTES)
        self._small.execute("SELECT 1 FROM sqlite_schema LIMIT 1").fetchall()
        self._small.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _SMALL_VALUE_BYTES)
        self._small.set_progress_handler(self._is_not_small, _SMALL_STEPS)

    def _is_not_small(self) -> bool:
        # A prepared statement goes on counting its steps: one report tells nothing.
        self._pauses += 1
        return self._pauses > 1

    def ask(self, sql: str, parameters: Parameters) -> Found:
        """Return the rows and names of columns of a query; raise `CommandError`."""
        if len(sql) <= _SMALL_TEXT:
            # If it is refused for any reason, the thread gives the right error.
            self._pauses = 0
            with suppress(CommandError):
                return run(self._small, sql, parameters, Room())
            self._limit_small()
        self._given_up = [thread for thread in self._given_up if thread.is_alive()]
        if len(self._given_up) >= _MOST_GIVEN_UP:
            raise CommandError("too-long", "queries that took too long have not ended yet")
        reader = self._reader = self._reader or QueryThread(self._path, self._most_steps)
        found = reader.ask(sql, parameters, QUERY_SECONDS)
        if found is None:
            self._given_up.append(reader.thread)
            self._reader = None
            raise CommandError("too-long", "the query takes too long; ask for less at once")
        return found

    def close(self) -> None:
        """Close the connections; a query that was given up closes its own."""
        self._small.close()
        if self._reader is not None:
            self._reader.close()
            self._reader = None
