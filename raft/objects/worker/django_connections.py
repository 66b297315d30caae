"""The renewal of Django's database connections between jobs, if the application uses Django.

Django keeps a connection for each thread, and replaces a broken one only around a web request.
"""

from __future__ import annotations

import importlib
import re
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, TypeVar, cast

from raft.objects.worker.attempts import log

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


def end_job() -> None:
    """Roll back the transactions that this thread's job has left open, and close what expired."""
    if not uses_django():
        return
    for alias, each in _used_connections().items():
        if each.in_atomic_block:
            # Django never reopens a connection whose `atomic` block has not ended.
            del sys.modules["django.db"].connections[alias]
            with suppress(Exception):
                each.close()
            log().error(
                "A job has ended within a transaction of the database %r, whose writes are rolled "
                "back; leave each `atomic` block before the handler returns",
                alias,
            )
    close_connections()


def close_broken_connections() -> None:
    """Close the connections of this thread that do not work. Running jobs may share the others."""
    for each in _used_connections().values():
        try:
            # Within `atomic`, a failed statement makes a connection look broken until the rollback.
            if each.connection is not None and not each.in_atomic_block and not each.is_usable():
                each.close()
        except Exception:
            log().exception("A broken database connection of Django cannot be closed")


def _used_connections() -> dict[str, Any]:
    connections = sys.modules["django.db"].connections
    # This is `all(initialized_only=True)`, which Django lacks before 4.1.
    return {it: connections[it] for it in connections if hasattr(connections._connections, it)}


def uses_django() -> bool:
    """Return whether the application has configured Django and imported its database layer."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    is_configured = settings is not None and settings.configured
    return is_configured and hasattr(sys.modules.get("django.db"), "connections")


def warn_of_old_asgiref() -> None:
    """Warn if the application has Django and an asgiref in which nested calls can hang."""
    if "django" not in sys.modules:
        return
    with suppress(ImportError, AttributeError):
        version = importlib.import_module("asgiref").__version__
        if [int(each) for each in re.findall("[0-9]+", version)[:2]] < [3, 8]:
            log().warning(
                "With asgiref %s, a job that nests async_to_sync and sync_to_async can hang; run: "
                "pip install 'asgiref>=3.8'",
                version,
            )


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
