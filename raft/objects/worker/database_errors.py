"""The database errors that a worker knows: broken connections, and those of concurrent jobs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

_CONNECTION_ERRORS: Final = frozenset({"InterfaceError", "OperationalError"})
"""DB-API drivers and their wrappers share these names, but no base class."""
_BROKEN_STATES: Final = ("08", "25P02", "25P03", "25P04", "57P")
"""The SQLSTATEs of a lost connection, an aborted transaction and a terminated session."""
_BROKEN_MYSQL_CODES: Final = frozenset({0, 1053, 1927, 2006, 2013, 2014, 2055, 4031})
_TASKS: Final = (
    "A task that outlasts its job keeps the connection: await it in the handler, or let it "
    "`await sync_to_async(django.db.connections.close_all)()` before it waits"
)
_TOO_MANY: Final = (
    "Each running job has a connection of its own; lower Worker(concurrency=), or on PostgreSQL "
    f'set "pool" in the OPTIONS of the database. {_TASKS}'
)
_REMEDIES: Final = {
    "database is locked": (
        'Each running job has a connection of its own; set "transaction_mode": "IMMEDIATE" and a '
        'longer "timeout" in the OPTIONS of the database, or lower Worker(concurrency=)'
    ),
    "too many clients": _TOO_MANY,
    "too many connections": _TOO_MANY,
    "remaining connection slots": _TOO_MANY,
    "max_user_connections": _TOO_MANY,
    "couldn't get a connection after": (
        'If the database is up, raise "max_size" of its "pool", or lower Worker(concurrency=). '
        + _TASKS
    ),
}
"""By a part of the error's text, because PostgreSQL's drivers give no code for a failed login."""


def remedy_for(error: BaseException) -> str:
    """Return the remedy if concurrent jobs may have caused an error of Django, or else ""."""
    errors = (it for it in _chain(error, set()) if type(it).__module__ == "django.db.utils")
    texts = [str(each).lower() for each in errors]
    return next((it for part, it in _REMEDIES.items() if any(part in each for each in texts)), "")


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
