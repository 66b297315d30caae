"""The renewal of Django's database connections between jobs, if the application uses Django.

Django keeps a connection for each thread, and replaces a broken one only around a web request.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import contextmanager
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


class QueryThreads:
    """The threads of `sync_to_async`. Each serves one job at a time, and keeps its connections."""

    def __init__(self) -> None:
        self._idle: list[Executor] = []
        self._is_closed = False
        self._lock = threading.Lock()

    @contextmanager
    def for_job(self) -> Iterator[None]:
        """Reserve a thread for the current context. The exit does not wait for a hung call."""
        asgiref: Any = sys.modules.get("asgiref.sync")
        executors = getattr(
            getattr(asgiref, "SyncToAsync", None), "context_to_thread_executor", None
        )
        if executors is None or not uses_django():
            yield
            return
        # `async with` would need a loop, and only recent versions let it take an executor.
        key = asgiref.ThreadSensitiveContext()
        executors[key] = (lazy := _LazyThread(self._take))
        asgiref.SyncToAsync.thread_sensitive_context.set(key)
        try:
            yield
        finally:
            del executors[key]
            if lazy.thread is not None:
                lazy.thread.submit(self._release, lazy.thread)

    def close(self) -> None:
        """Let each thread end after its job."""
        with self._lock:
            self._is_closed = True
        for thread in self._idle:
            thread.submit(self._release, thread)

    def _take(self) -> Executor:
        with self._lock:
            is_reused = self._idle and not self._is_closed
            thread = self._idle.pop() if is_reused else ThreadPoolExecutor(1, "raft worker queries")
        thread.submit(close_connections)
        return thread

    def _release(self, thread: Executor) -> None:
        close_connections()
        with self._lock:
            if not self._is_closed:
                self._idle.append(thread)
                return
        close_connections(only_expired=False)
        thread.shutdown(wait=False)


class _LazyThread(Executor):
    """Takes a thread at its first call, since most jobs make none."""

    def __init__(self, take: Callable[[], Executor]) -> None:
        self._take = take
        self.thread: Executor | None = None

    def submit(self, function: Callable[..., T], /, *args: Any, **named: Any) -> Future[T]:
        self.thread = self.thread or self._take()
        return self.thread.submit(function, *args, **named)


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
