"""Calls from SQLite into Python, and the exceptions that Python's sqlite3 drops in them.

A signal handler runs wherever Python code runs next, which during a statement is in a callback. If
the handler raises, sqlite3 drops the exception and fails the statement, as if it were too long or
not allowed. No other node has that failure, so it must never become a command's result.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from typing import Any, TypeVar

from raft.errors import StateMachineFailed

Result = TypeVar("Result")


class FunctionRefused(Exception):
    """An SQL function rejects its arguments, as it does on every node."""


class Callbacks:
    """Wraps the callbacks of one connection, to detect exceptions that sqlite3 drops in them."""

    def __init__(self) -> None:
        """Start with no record of an exception that sqlite3 has dropped."""
        # A handler can run before a function's first line, where no `try` catches its exception.
        # A cache of size 0 keeps nothing, but counts each call before any Python code runs.
        self._counted = lru_cache(maxsize=0)(self._call)
        self._ended = 0
        self._lost: BaseException | None = None

    def wrap(self, function: Callable[..., Result]) -> Callable[..., Result]:
        """Return a callback for SQLite that calls `function`, and records unexpected exceptions.

        `check` reports them later. `FunctionRefused` and `sqlite3.Error` are expected.
        """
        return partial(self._counted, function)

    def _call(self, function: Callable[..., Any], *arguments: object) -> Any:
        try:
            result = function(*arguments)
        except (FunctionRefused, sqlite3.Error):
            self._ended += 1
            raise
        except BaseException as error:
            self._lost = self._lost or error
            raise
        self._ended += 1
        return result

    def wrap_progress(self, is_too_long: Callable[[], bool]) -> Callable[[], bool]:
        """Return an SQLite progress handler that calls `is_too_long` and records exceptions.

        sqlite3 would drop such an exception, and most of those from signal handlers arise here.
        """

        # Unlike a function, a generator resumes inside its `try`.
        def answers() -> Iterator[bool]:
            try:
                yield False
                while True:
                    yield is_too_long()
            except BaseException as error:
                self._lost = self._lost or error

        handler = answers().__next__
        handler()
        return handler

    def check(self) -> None:
        """Raise if sqlite3 has ever dropped an exception from a callback.

        The current transaction must then not be committed.
        """
        if self._lost is not None and not isinstance(self._lost, Exception):
            raise self._lost
        if self._lost is not None or self._counted.cache_info().misses != self._ended:
            name = type(self._lost).__name__ if self._lost else "an exception"
            raise StateMachineFailed(
                f"{name} interrupted SQLite, probably from the handler of a signal; start the "
                "node again, and it will apply the command"
            ) from self._lost
