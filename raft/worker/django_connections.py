"""The renewal of Django's database connections between jobs, if the application uses Django.

Django keeps a connection for each thread, and replaces a broken one only around a web request.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar, cast

from raft.worker.attempts import log

T = TypeVar("T")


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


def close_broken_connections() -> None:
    """Test this thread's open connections. Django's own health check skips those of a pool."""
    _close_each(lambda it: not it.is_usable())


def close_faulty_connections() -> None:
    """Close this thread's connections that would fail other jobs, or lose their writes."""
    _close_each(_is_faulty)


def close_unfit_connections() -> None:
    """Close this thread's faulty and expired connections, which no job may be using."""
    _close_each(lambda it: it.in_atomic_block or _has_expired(it) or _is_faulty(it))
    for alias, each in _own_connections().items():
        # Django never reopens a connection whose `atomic` block a job has failed to leave.
        if each.in_atomic_block:
            del sys.modules["django.db"].connections[alias]


def _has_expired(connection: Any) -> bool:
    return connection.close_at is not None and time.monotonic() >= connection.close_at


def _is_faulty(connection: Any) -> bool:
    # `atomic` suspends autocommit until its exit, which raises nothing on a closed connection. So
    # the mode that counts is the one outside the block, which `commit_on_exit` records.
    mode = connection.commit_on_exit if connection.in_atomic_block else connection.autocommit
    has_other_mode = mode != connection.settings_dict["AUTOCOMMIT"]
    return connection.errors_occurred or has_other_mode or not connection.is_usable()


def _close_each(must_close: Callable[[Any], bool]) -> None:
    for each in _own_connections().values():
        try:
            if each.connection is not None and must_close(each):
                each.close()
        except Exception:
            log().exception("Django's database connections cannot be renewed between jobs")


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
