"""Decides whether a query runs in the reactor's thread or in one of its own.

This module enforces these rules:

A8  A query that has read rows for 10 ms begins again in a thread, on a copy of the state, and ends
    when its caller leaves. One that may have changed a cache is completed. A method that has
    blocked the reactor starts in a thread, until it has been quick for a while.
A10  A query or migration whose exception may be due to its thread runs once more in the reactor's.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from attrs import Factory, define
from twisted.logger import Logger

from raft.errors import RaftError
from raft.isolation.calls import Call
from raft.isolation.outside_state import Fingerprints, changed_name, fingerprints
from raft.isolation.threads import CallThreads

_log = Logger()

MOVED: Final = "to begin again in a thread"
UNKNOWN_DEADLINE: Final = -math.inf
QUICK_SECONDS: Final = 0.01
SLOW_SECONDS: Final = 0.1
LOGGED_SECONDS: Final = 1.0
REMEMBERED_REQUESTS: Final = 32

_ERRORS_OF_DATA: Final = (
    *(ArithmeticError, AssertionError, AttributeError, LookupError, NameError, OSError),
    *(RecursionError, StopIteration, TypeError, ValueError),
)


class NeedsReactor(Exception):
    """A call has failed in a thread, and must run again in the reactor's thread."""


def _names_threads(error: BaseException) -> bool:
    """Return whether an exception is like those of SQLite, `signal` or a `threading.local`."""
    causes = filter(None, (error, error.__cause__, error.__context__))
    texts = [each for cause in causes for each in cause.args if type(each) is str]
    marks = ("same thread", "main thread", "in thread", "different thread", "_thread._local")
    return isinstance(error, NeedsReactor) or any(it in text for text in texts for it in marks)


def may_be_due_to_thread(error: BaseException, seconds: float) -> bool:
    """Return whether a call that has raised after `seconds` should run in the reactor [RULES A10].

    A long call with a bug would block the node, so it is not repeated after a usual error.
    """
    if _names_threads(error):
        return True
    is_usual = isinstance(error, _ERRORS_OF_DATA) and seconds > SLOW_SECONDS
    return not (is_usual or isinstance(error, RaftError))


@define(eq=False)
class Placement:
    """What one node has learnt about its queries. Without `threads`, all run in the reactor."""

    clock: Callable[[], float]
    threads: CallThreads | None
    instance: object
    _long: dict[str, dict[int, None]] = Factory(dict)
    """For each method, the hashes of the arguments with which it has lately been long."""
    _blocking: dict[str, int] = Factory(dict)
    """How many quick runs in a thread a method needs before it may use the reactor again."""
    _confined: set[str] = Factory(set)
    """The methods that have failed because of their thread."""
    _trials: dict[str, tuple[int, type]] = Factory(dict)
    """The request of a method that is to run once in the reactor, and its error in a thread."""
    _own_errors: set[tuple[str, type]] = Factory(set)
    """The exceptions that a method has raised in the reactor too."""
    _filling: set[str] = Factory(set)
    """The methods that were seen to fill a cache."""
    _outside: dict[str, Fingerprints] = Factory(dict)
    """For each method, what it can change outside the fields, from before one of its calls."""
    _logged_seconds: dict[str, float] = Factory(dict)
    """For each method, the duration from which it is logged again."""
    _tried: tuple[Call, type] | None = None

    def needs_thread(self, call: Call, arguments: object) -> bool:
        """Return whether a query should not even begin in the reactor, or else prepare it."""
        name = call.name
        is_trial = name in self._trials and self._trials[name][0] == hash(repr(arguments))
        if is_trial or name in self._confined or self.threads is None:
            # A query whose deadline is unknown is then queued, and comes back with it.
            if is_trial and call.deadline != UNKNOWN_DEADLINE:
                self._tried = call, self._trials.pop(name)[1]
            return call.deadline == UNKNOWN_DEADLINE
        call.pace = self._end_if_long
        if name in self._blocking or (
            name in self._long and hash(repr(arguments)) in self._long[name]
        ):
            return True
        if name not in self._outside:
            self._outside[name] = fingerprints(self.instance, name)
        return False

    def _end_if_long(self, call: Call) -> None:
        if call.paced_from is None:
            call.paced_from = self.clock()
        elif self.clock() - call.paced_from > QUICK_SECONDS and not call.reason:
            before = self._outside.pop(call.name)
            if variable := changed_name(before, fingerprints(self.instance, call.name)):
                self._keep_in_reactor(call, variable)
            else:
                call.interrupt(MOVED)

    def _keep_in_reactor(self, call: Call, variable: str) -> None:
        call.pace = None
        call.check_at = math.inf
        if call.name not in self._filling:
            self._filling.add(call.name)
            _log.warn(
                "The long query {name}() may have changed {variable}, so it cannot begin again in "
                "a thread, and all other calls wait for this one",
                name=call.name,
                variable=variable,
            )

    def moved(self, call: Call, arguments: object) -> None:
        """Remember a query that has given up in the reactor [RULES A8]."""
        requests = self._long.setdefault(call.name, {})
        requests[hash(repr(arguments))] = None
        if len(requests) > REMEMBERED_REQUESTS:
            requests.pop(next(iter(requests.copy())), None)

    def blocked(self, call: Call, seconds: float) -> None:
        """Remember a query that has kept the reactor for `seconds` [RULES A8]."""
        if seconds > SLOW_SECONDS:
            self._blocking[call.name] = int(seconds / QUICK_SECONDS)

    def ran_in_thread(self, call: Call, arguments: object) -> None:
        """Learn from a query that has ended in a thread, and log it if it has become slow."""
        if (seconds := call.seconds) > self._logged_seconds.get(call.name, LOGGED_SECONDS):
            self._logged_seconds[call.name] = 2 * seconds
            _log.info("The query {name}() took {seconds:.1f} s", name=call.name, seconds=seconds)
        if call.seconds < QUICK_SECONDS:
            self._long.get(call.name, {}).pop(hash(repr(arguments)), None)
        if call.seconds < SLOW_SECONDS and (count := self._blocking.pop(call.name, 0)) > 1:
            self._blocking[call.name] = count - 1

    def confines(self, call: Call, arguments: object, error: BaseException) -> bool:
        """Return whether a query that has raised in a thread is now to run in the reactor."""
        if _names_threads(error):
            self._confined.add(call.name)
            _log.warn(
                "The query {name}() uses something that works in one thread only ({error}). So it "
                "runs in the reactor's thread, and all other calls wait for it",
                name=call.name,
                error=str(error) if isinstance(error, NeedsReactor) else type(error).__name__,
            )
            return True
        is_known = (call.name, type(error)) in self._own_errors
        if is_known or not may_be_due_to_thread(error, call.seconds):
            return False
        self._trials[call.name] = hash(repr(arguments)), type(error)
        return True

    def raised_in_reactor(self, call: Call, error: BaseException) -> None:
        """Remember an exception for which the thread was not the cause."""
        if self._tried == (call, type(error)):
            self._own_errors.add((call.name, type(error)))
