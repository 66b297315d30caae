"""The errors which show that a thread's database connection would fail its next job too."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

_CONNECTION_ERRORS: Final = frozenset({"InterfaceError", "OperationalError"})
"""DB-API drivers and their wrappers share these names, but no base class."""
_BROKEN_STATES: Final = ("08", "25P02", "25P03", "25P04", "57P")
"""The SQLSTATEs of a lost connection, an aborted transaction and a terminated session."""
_BROKEN_MYSQL_CODES: Final = frozenset({0, 1053, 1927, 2006, 2013, 2014, 2055, 4031})


def shows_broken_connection(error: BaseException) -> bool:
    """Return whether an error or one of its causes comes from an unusable connection."""
    chain = list(_chain(error, set()))
    names = {base.__name__ for each in chain for base in type(each).__mro__}
    if "PendingRollbackError" in names:
        # SQLAlchemy raises this without a cause, after an error in an earlier job.
        return True
    # A deadlock or a timeout is an `OperationalError` too, so a driver's code takes precedence.
    by_code = [it for it in map(_is_broken_by_code, chain) if it is not None]
    return any(by_code) if by_code else bool(names & _CONNECTION_ERRORS)


def _is_broken_by_code(error: BaseException) -> bool | None:
    if "mysql" in type(error).__module__.lower() and error.args and type(error.args[0]) is int:
        return error.args[0] in _BROKEN_MYSQL_CODES
    if state := getattr(error, "sqlstate", None) or getattr(error, "pgcode", None):
        return str(state).startswith(_BROKEN_STATES)
    return False if type(error).__module__ == "sqlite3" else None


def _chain(error: BaseException | None, seen: set[int]) -> Iterator[BaseException]:
    if error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
        for each in (error.__cause__, error.__context__, *members):
            yield from _chain(each, seen)
