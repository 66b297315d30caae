"""The renewal of Django's database connections between jobs, if the application uses Django.

Django keeps a connection for each thread, and replaces a broken one only around a web request.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final, TypeVar, cast

from raft.worker.attempts import log

T = TypeVar("T")
_IN_TRANSACTION: Final = (2, 3)
"""`PQTRANS_INTRANS` and `PQTRANS_INERROR` of libpq."""


def run_as_request(function: Callable[..., T], /, *args: Any, **named: Any) -> T:
    """Call a function, and close this thread's expired connections before and after it."""
    close_connections()
    try:
        return function(*args, **named)
    finally:
        close_connections()


class ClosingThreadPool(ThreadPoolExecutor):
    """The threads of `asyncio.to_thread`, which all jobs share."""

    def submit(self, function: Callable[..., T], /, *args: Any, **named: Any) -> Future[T]:
        """Schedule a call with `run_as_request`."""
        return super().submit(run_as_request, function, *args, **named)


def manage_reactor_threads() -> None:
    """Let `deferToThread` use `run_as_request`, in a process that belongs to the worker."""
    from twisted.internet import reactor

    pool = cast("Any", reactor).getThreadPool()
    schedule = pool.callInThreadWithCallback

    def call(on_result: object, /, *args: object, **named: object) -> None:
        schedule(on_result, run_as_request, *args, **named)

    pool.callInThreadWithCallback = call


def swap_connections(others: dict[str, Any]) -> dict[str, Any]:
    """Give this thread other connections, by alias, and return those that it had."""
    connections = sys.modules["django.db"].connections
    own = _own_connections()
    for alias in own:
        del connections[alias]
    for alias, each in others.items():
        connections[alias] = each
    return own


def has_expired(connection: Any) -> bool:
    """Return whether a connection is open and older than `CONN_MAX_AGE`."""
    is_open = connection.connection is not None
    return is_open and connection.close_at is not None and time.monotonic() >= connection.close_at


def is_in_transaction(connection: Any) -> bool:
    """Return whether a write on this connection would wait for a commit."""
    if (driver := connection.connection) is None:
        return False
    # Only the driver knows of a `BEGIN` in plain SQL. SQLite's raises if it is closed.
    with suppress(Exception):
        if connection.vendor == "sqlite" and driver.in_transaction:
            return True
        if connection.vendor == "postgresql" and driver.info.transaction_status in _IN_TRANSACTION:
            return True
    return bool(connection.in_atomic_block or not connection.autocommit)


def is_database_error(error: Exception) -> bool:
    """Return whether Django has raised this for the database."""
    return isinstance(error, sys.modules["django.db"].Error)


def discard_transactions() -> None:
    """Close this thread's connections that are in a transaction, which rolls it back."""
    for alias, each in _own_connections().items():
        if is_in_transaction(each):
            # Inside `atomic`, Django would never open the closed connection again.
            del sys.modules["django.db"].connections[alias]
            each.close()


def close_broken_connections() -> None:
    """Test this thread's open connections. Django's own health check skips those of a pool."""
    try:
        for each in _own_connections().values():
            if each.connection is not None and not each.is_usable():
                each.close()
    except Exception:
        log().exception("Django's database connections cannot be tested between jobs")


def _own_connections() -> dict[str, Any]:
    """Return the connections that this thread has used. Another alias may lack its driver."""
    connections = sys.modules["django.db"].connections
    # This is `all(initialized_only=True)`, which Django lacks before 4.1.
    return {it: connections[it] for it in connections if hasattr(connections._connections, it)}


def uses_django() -> bool:
    """Return whether the application has configured Django and imported its database layer."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    is_configured = settings is not None and settings.configured
    return is_configured and hasattr(sys.modules.get("django.db"), "connections")


def close_connections(*, only_expired: bool = True) -> None:
    """Close this thread's connections. One within `CONN_MAX_AGE` is tested at its next use."""
    if not uses_django():
        return
    try:
        connections = sys.modules["django.db"].connections
        has_health_checks = getattr(sys.modules["django"], "VERSION", ()) >= (4, 1)
        if only_expired and has_health_checks:
            for each in connections.all(initialized_only=True):
                each.health_check_enabled = True
                each.close_if_unusable_or_obsolete()
        else:
            connections.close_all()
    except Exception:
        log().exception("Django's database connections cannot be closed between jobs")
