"""Deterministic replacements for SQLite's functions, which take time and randomness from the log.

Their results and refusals are replicated, so each version of the machine keeps its own.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Sequence
from functools import cache, lru_cache, partial
from typing import Final, NoReturn

from attrs import Factory, define

from raft.errors import StateMachineFailed
from raft.interfaces import Context
from raft.sqlite.callbacks import Callbacks, FunctionRefused
from raft.sqlite.rules import (
    COMMAND_FUNCTIONS,
    CONNECTION_FUNCTIONS,
    DATE_FUNCTIONS,
    OPTIONAL_FUNCTIONS,
    RECENT_FUNCTIONS,
    VARYING_FUNCTIONS,
    Scalar,
)

CURRENT_FUNCTIONS: Final = {
    "current_timestamp": slice(19),
    "current_date": slice(10),
    "current_time": slice(11, 19),
}
"""The functions behind these keywords, each with its part of `LogAnswers.date`."""

_SUBSECOND: Final = ("subsec", "subsecond")
"""Newer versions of SQLite also treat these as the current time (sqlite.org/lang_datefunc.html)."""
_NOW_OR_ZONE: Final = re.compile(r"\b(now|localtime|utc)\b", re.IGNORECASE)
_ZONE: Final = re.compile(r"\b(localtime|utc)\b", re.IGNORECASE)

_is_plain_time: Final = re.compile(
    r"[12][0-9]{3}-(?!02-29|02-3|0[469]-31|11-31)(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])"
    r"(?:[ T](?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:\.(?!999)[0-9]{1,9}|)(?:Z|\+00:00|)|)"
).fullmatch
"""Matches usual times in UTC whose date is their first ten characters in each version of SQLite.

It leaves out February 29, the days that no year has, and the fractions that SQLite may round up.
"""

_REMEDIES: Final = {
    "random": "raft_random()",
    "randomblob": "raft_uuid()",
    "last_insert_rowid": "RETURNING",
}


@define
class ContextValues:
    """The date and other values that one command's SQL functions got, kept for a rerun."""

    date: str = ""
    values: list[Scalar] = Factory(list)


class LogAnswers:
    """Supplies a command's functions with values from its context, and replays them on a rerun.

    Attributes:
        told: the values given to the latest command.
    """

    def __init__(self) -> None:
        """Begin without a command."""
        self.recorded = self._running = ContextValues()
        self._again: list[Scalar] = []
        self._context: Context | None = None

    def begin(self, context: Context) -> None:
        """Take time and randomness from `context` from now on, and start a new `recorded`."""
        self._context, self._again = context, []
        self.recorded = self._running = ContextValues()

    def repeat(self, recorded: ContextValues) -> None:
        """Replay the time and random values in `recorded` for a command that is run again."""
        self._running, self._again = recorded, recorded.values[::-1]

    def _command(self) -> Context:
        if self._context is None:
            raise StateMachineFailed("a statement asked for the log's context outside a command")
        return self._context

    def date(self) -> str:
        """Return the command's date in UTC, as `YYYY-MM-DD HH:MM:SS.SSS`."""
        if not self._running.date:
            self._running.date = self._command().date.isoformat(" ", "milliseconds")[:23]
        return self._running.date

    def answer(self, ask: Callable[[Context], Scalar]) -> Scalar:
        """Return a value that `ask` draws from the command's context, and record it.

        When the command is run again, the recorded values are returned instead.
        """
        if self._again:
            return self._again.pop()
        self.recorded.values.append(ask(self._command()))
        return self.recorded.values[-1]


_FROM_THE_LOG: Final[dict[str, Callable[[Context], Scalar]]] = {
    "raft_time": lambda context: context.time,
    "raft_index": lambda context: context.index,
    "raft_random": lambda context: context.random.getrandbits(64) - (1 << 63),
    "raft_uuid": lambda context: str(context.uuid()),
}


class Functions:
    """Replaces and adds functions on the connection that runs commands.

    Attributes:
        failing: the functions of SQLite that no command may call, as of version 2. They are
            replaced, because the authorizer is not asked about the default of a column.
        refusal: why a function has failed, until the caller resets it.
        is_query: whether the running statement is a query in the `apply` of a subclass.
        used_now: the date functions that were called for the current time, until the caller resets
            it.
    """

    def __init__(
        self,
        connection: sqlite3.Connection,
        log: LogAnswers,
        version: Callable[[], int],
        callbacks: Callbacks,
    ) -> None:
        """Install the functions, which behave according to `version()` at the time of each call."""
        wrap = callbacks.wrap
        self._log, self._version = log, version
        self._calculator = sqlite3.connect(":memory:", isolation_level=None).cursor()
        self.refusal = ""
        self.is_query = False
        self.used_now: set[str] = set()
        found = connection.execute("SELECT name, narg FROM pragma_function_list WHERE type = 's'")
        others = [each for each in found.fetchall() if each[0].lower() not in COMMAND_FUNCTIONS]
        self._recent = RECENT_FUNCTIONS.intersection(name for name, _ in others)
        self._allows_recent = version() >= 5
        if self._allows_recent:
            others = [each for each in others if each[0] not in self._recent]
            if "timediff" in self._recent:
                connection.create_function("timediff", 2, wrap(self._timediff), deterministic=True)
        self.failing = frozenset(name.lower() for name, _ in others)
        for name, count in others:
            # Newer versions say -3 for "at least 2"; only -1 for "any" can be asked for.
            connection.create_function(
                name, max(count, -1), wrap(partial(self._other, name.lower()))
            )
        for name in DATE_FUNCTIONS:
            connection.create_function(
                name, -1, wrap(partial(self._date, name)), deterministic=True
            )
        connection.create_function("date", 1, wrap(self._date_of), deterministic=True)
        for name, ask in _FROM_THE_LOG.items():
            connection.create_function(name, 0, wrap(partial(log.answer, ask)))

    @property
    def is_outdated(self) -> bool:
        """Whether the present version needs a new connection: no replacement can be undone."""
        return bool(self._recent) and self._allows_recent != (self._version() >= 5)

    def close(self) -> None:
        """Close the connection that calculates dates."""
        self._calculator.connection.close()

    def _refuse(self, reason: str) -> NoReturn:
        # Python does not pass the text of the exception on to SQLite.
        self.refusal = reason
        raise FunctionRefused(reason)

    def _other(self, name: str, *arguments: Scalar) -> Scalar:
        if self.is_query and self._version() < 5 and name not in CURRENT_FUNCTIONS:
            # The logs of those versions may have entries whose queries have used any function.
            return self._calculate(name, list(arguments))
        if name not in CURRENT_FUNCTIONS or self._version() < 3:
            self._refuse(function_refusal(name, self._version()))
        return self._log.date()[CURRENT_FUNCTIONS[name]]

    def _date_of(self, time: Scalar) -> Scalar:
        """Return `date(time)`. Asking SQLite for each row takes most of a statement's time."""
        if type(time) is str and _is_plain_time(time):
            return time[:10]
        return self._date("date", time)

    def _date(self, name: str, *given: Scalar) -> Scalar:
        # The format comes first, then the time, then its modifiers.
        at = 1 if name == "strftime" else 0
        if self._version() < 3 and not self.is_query:
            self._refuse_the_present(given[at:])
        elif len(given) >= at:
            time = given[at] if len(given) > at else "now"
            # This runs for each row of a table. A text before "A" is not a word such as "now".
            is_given = time < "A" if type(time) is str else type(time) is not bytes
            if not is_given or (len(given) > at + 1 and _names_zone(given[at + 1 :])):
                given = *given[:at], *self._at_the_logs_date(name, given[at:])
        result: Scalar = self._calculator.execute(_select(name, len(given)), given).fetchone()[0]
        return result

    def _timediff(self, *times: Scalar) -> Scalar:
        return self._calculate(
            "timediff", [self._at_the_logs_date("timediff", [each])[0] for each in times]
        )

    def _calculate(self, name: str, arguments: list[Scalar]) -> Scalar:
        result: Scalar
        (result,) = self._calculator.execute(_select(name, len(arguments)), arguments).fetchone()
        return result

    def _refuse_the_present(self, arguments: Sequence[Scalar]) -> None:
        if not arguments or (self._version() >= 2 and str(arguments[0]).lower() in _SUBSECOND):
            raise FunctionRefused("the present time is not the same on every server")
        for argument in arguments:
            try:
                text = argument.decode() if isinstance(argument, bytes) else argument
            except UnicodeDecodeError as error:
                raise FunctionRefused("a blob is no text") from error
            if isinstance(text, str) and _NOW_OR_ZONE.search(text):
                raise FunctionRefused("neither is a time zone")

    def _at_the_logs_date(self, name: str, arguments: Sequence[Scalar]) -> Sequence[Scalar]:
        """Return the time and its modifiers, with the log's date in place of the current time."""
        time, *modifiers = arguments or ["now"]
        # The logs before version 5 may have entries whose queries have used a time zone.
        for modifier in () if self.is_query and self._version() < 5 else modifiers:
            if zone := _ZONE.search(_as_read(modifier)):
                self._refuse(zone_refusal(zone[0]))
        word = _as_read(time)
        if word != "now" and word not in _SUBSECOND:
            return arguments
        self.used_now.add(name)
        return [self._log.date(), *([word] if word in _SUBSECOND else []), *modifiers]


@cache
def _select(name: str, argument_count: int) -> str:
    return f"SELECT {name}({','.join('?' * argument_count)})"


@lru_cache(32)
def _names_zone(modifiers: tuple[Scalar, ...]) -> bool:
    return any(_ZONE.search(_as_read(each)) for each in modifiers)


def _as_read(argument: Scalar) -> str:
    """Return an argument as SQLite's date functions read it: lower-case text up to any NUL."""
    text = argument.decode(errors="replace") if isinstance(argument, bytes) else str(argument)
    return text.partition("\0")[0].lower()


def function_refusal(name: str, version: int) -> str:
    """Return why a command may not call the function `name`, in a version of the state machine."""
    if version >= 5 and (name := name.lower()) in CONNECTION_FUNCTIONS:
        return f"{name}() is not the same on every server; {CONNECTION_FUNCTIONS[name]}"
    if version >= 5 and name not in VARYING_FUNCTIONS:
        is_optional = OPTIONAL_FUNCTIONS.fullmatch(name)
        cause = "not in every build of SQLite" if is_optional else "unknown to this state machine"
        return f"{name}() is {cause}; get its value with a query, and pass that as a parameter"
    remedy = f"use {_REMEDIES[name]}" if name in _REMEDIES else "pass the value as a parameter"
    return f"{name}() is not the same on every server; {remedy}"


def zone_refusal(modifier: str) -> str:
    """Return why a command may not use this modifier of a date."""
    return f"'{modifier}' depends on the time zone of each server; store dates in UTC"
