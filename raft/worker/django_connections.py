"""The renewal of Django's database connections between jobs, if the application uses Django.

Django keeps a connection for each thread, and replaces a broken one only around a web request.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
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


class SharedThread:
    """Renews the connections of the one thread in which `sync_to_async` runs the calls of all jobs.

    Use it in the reactor's thread only. It never waits for the other thread, which may hang.
    """

    def __init__(self) -> None:
        self._running_count = 0
        self._renewals: dict[Callable[[], None], Future[None]] = {}

    def job_begins(self) -> None:
        """Renew the connections, but keep the usable ones while another job may have a cursor."""
        self._submit(_close_broken_connections if self._running_count else close_connections)
        self._running_count += 1

    def job_ended(self) -> None:
        """Close the expired connections, if no job is left."""
        self._running_count -= 1
        if not self._running_count:
            self._submit(close_connections)

    def close(self) -> None:
        """Leave a thread that lasts as long as a hung call, which `raft worker` then abandons."""
        if (last := self._submit(lambda: None)) is not None:
            name = "raft worker queries"
            with suppress(RuntimeError):
                threading.Thread(target=wait, args=[[last]], name=name, daemon=True).start()

    def _submit(self, renew: Callable[[], None]) -> Future[None] | None:
        bridge = getattr(sys.modules.get("asgiref.sync"), "SyncToAsync", None)
        executor = getattr(bridge, "single_thread_executor", None)
        # A program that never calls `sync_to_async` must not get its thread.
        if executor is None or not getattr(executor, "_threads", True):
            return None
        # A renewal that is still queued serves this job too.
        if (last := self._renewals.get(renew)) is None or last.running() or last.done():
            # The executor refuses calls during the exit of the interpreter.
            with suppress(RuntimeError):
                self._renewals[renew] = executor.submit(renew)
        return self._renewals.get(renew)


def _close_broken_connections() -> None:
    """Test this thread's open connections. Django's own health check skips those of a pool."""
    if not uses_django():
        return
    try:
        for each in sys.modules["django.db"].connections.all():
            if each.connection is not None and not each.is_usable():
                each.close()
    except Exception:
        log().exception("Django's database connections cannot be tested between jobs")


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
