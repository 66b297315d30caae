"""The limits of a replicated SQL statement: nothing in it may differ between servers.

Every server runs each statement by itself, and all must come to the same rows. SQLite asks an
*authorizer* about each action of a statement while it is prepared. Allowed are the actions
listed here: functions whose result follows from their arguments, tables, indexes, views and
triggers of the one database. Time and chance come from the log, through functions of the machine.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable
from typing import Final

from raft.errors import CommandError, StateMachineFailed
from raft.interfaces import Context

Scalar = None | int | float | str | bytes

LENGTH_LIMIT_BYTES: Final = 16 * 1024 * 1024
"""The longest value and row; part of the contract, because a longer one is refused."""

FORBIDDEN_WORDS: Final = re.compile(r"\b(rollback|deferred)\b", re.IGNORECASE)
"""Words that are not allowed in a statement, not even in a literal: pass such texts as parameters.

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

_COMMAND_FUNCTIONS = FUNCTIONS | DATE_FUNCTIONS | LOG_FUNCTIONS | _RENAMING

_INSPECTING_PRAGMAS = frozenset(
    """foreign_key_list index_info index_list index_xinfo table_info table_list
    table_xinfo""".split()
)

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

Authorizer = Callable[[int, str | None, str | None, str | None, str | None], int]


def may_command(action: int, first: str | None, second: str | None) -> bool:
    """Tell whether a command may do `action`, whose arguments are the authorizer's."""
    if action == sqlite3.SQLITE_FUNCTION:
        return (second or "").lower() in _COMMAND_FUNCTIONS
    return (action in _READING or action in _WRITING) and not _is_ours(first, second)


def may_query(action: int, first: str | None, second: str | None) -> bool:
    """Tell whether a query may do `action`."""
    if action == sqlite3.SQLITE_FUNCTION:
        # Newer versions also ask about a column's default when the column is read.
        return (second or "").lower() != "load_extension"
    if action == sqlite3.SQLITE_PRAGMA:
        return (first or "").lower() in _INSPECTING_PRAGMAS
    return action in _READING and not _is_ours(first, second)


def _is_ours(*names: str | None) -> bool:
    # The table of the replica's notes, which no statement may see.
    return any(name is not None and name.lower().startswith("_raft_") for name in names)


def refuse_other_functions(connection: sqlite3.Connection) -> frozenset[str]:
    """Replace each function that is not allowed by one that only fails; return the names.

    The authorizer is not asked about the default of a column when a row is inserted, so
    that CURRENT_TIMESTAMP there would be each server's own.
    """

    def refuse(*_: Scalar) -> Scalar:
        raise ValueError("its result is not the same on every server")

    found = connection.execute("SELECT name, narg FROM pragma_function_list WHERE type = 's'")
    others = [each for each in found.fetchall() if each[0].lower() not in _COMMAND_FUNCTIONS]
    for name, count in others:
        # Newer versions say -3 for "at least 2"; only -1 for "any" can be asked for.
        connection.create_function(name, max(count, -1), refuse)
    return frozenset(name.lower() for name, _ in others)


def add_date_functions(
    connection: sqlite3.Connection, is_strict: Callable[[], bool] = lambda: True
) -> sqlite3.Connection:
    """Replace the functions that know the present time by others that take a time.

    If it `is_strict` that includes "subsec", which newer versions of SQLite take for the present
    time if it comes first (sqlite.org/lang_datefunc.html).
    Returns the connection that calculates for them, to be closed with `connection`.
    """
    calculator = sqlite3.connect(":memory:", isolation_level=None)

    def replaced(name: str) -> Callable[..., Scalar]:
        # The format comes first, then the time.
        time_at = 1 if name == "strftime" else 0

        def call(*arguments: Scalar) -> Scalar:
            if len(arguments) <= time_at:
                raise ValueError("the present time is not the same on every server")
            if is_strict() and str(arguments[time_at]).lower() in ("subsec", "subsecond"):
                raise ValueError("the present time is not the same on every server")
            for argument in arguments[time_at:]:
                text = argument.decode() if isinstance(argument, bytes) else argument
                if isinstance(text, str) and _LOCAL_TIME.search(text):
                    raise ValueError("neither is a time zone")
            places = ",".join("?" * len(arguments))
            (answer,) = calculator.execute(f"SELECT {name}({places})", arguments).fetchone()
            result: Scalar = answer
            return result

        return call

    for name in DATE_FUNCTIONS:
        connection.create_function(name, -1, replaced(name), deterministic=True)
    return calculator


_LOCAL_TIME = re.compile(r"\b(now|localtime|utc)\b", re.IGNORECASE)


Ask = Callable[[], Scalar]


class LogAnswers:
    """The log's answers to the functions of one command, which may be run again.

    Attributes:
        told: all answers, in order.
    """

    def __init__(self) -> None:
        """Begin without a command."""
        self.told: list[Scalar] = []
        self._again: list[Scalar] = []
        self._context: Context | None = None

    def begin(self, context: Context) -> None:
        """Begin a command."""
        self._context, self.told, self._again = context, [], []

    def repeat(self, told: list[Scalar]) -> None:
        """Give the answers in `told` again, before any new ones."""
        self._again = told[::-1]

    def context(self) -> Context:
        """Return the context of the command."""
        if self._context is None:
            raise StateMachineFailed("a statement asked for the log's context outside a command")
        return self._context

    def remembered(self, ask: Ask) -> Ask:
        """Return `ask` with a memory."""

        def answer() -> Scalar:
            if self._again:
                return self._again.pop()
            self.told.append(ask())
            return self.told[-1]

        return answer


def add_log_functions(
    connection: sqlite3.Connection,
    context: Callable[[], Context],
    remembered: Callable[[Ask], Ask] = lambda ask: ask,
) -> None:
    """Add `raft_time()` in seconds, `raft_index()`, `raft_random()` and `raft_uuid()`."""
    functions: dict[str, Ask] = {
        "raft_time": lambda: context().time,
        "raft_index": lambda: context().index,
        "raft_random": lambda: context().random.getrandbits(64) - (1 << 63),
        "raft_uuid": lambda: str(context().uuid()),
    }
    for name, ask in functions.items():
        connection.create_function(name, 0, remembered(ask))
