"""The threads of asgiref's `sync_to_async`, in which Django runs its asynchronous queries.

By default, a process has one such thread, and so one connection, whose transactions, locks and
settings all jobs would share. Like a request of Django's ASGI server, each job gets its own.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

from raft.worker.django_connections import close_connections, end_job, uses_django

T = TypeVar("T")


class QueryThreads:
    """Each thread serves one job at a time, and keeps its connections for `CONN_MAX_AGE`."""

    def __init__(self) -> None:
        self._idle: list[Executor] = []
        self._is_closed = False
        self._lock = threading.Lock()

    @contextmanager
    def for_job(self) -> Iterator[None]:
        """Reserve a thread for the current context. The exit does not wait for a hung call."""
        asgiref: Any = sys.modules.get("asgiref.sync")
        bridge: Any = getattr(asgiref, "SyncToAsync", None)
        if not (hasattr(bridge, "context_to_thread_executor") and uses_django()):
            yield
            return
        # `async with` would need a loop, and only recent versions let it take an executor.
        key = asgiref.ThreadSensitiveContext()
        bridge.context_to_thread_executor[key] = (lazy := _LazyThread(self._take))
        bridge.thread_sensitive_context.set(key)
        try:
            yield
        finally:
            # A task that outlasts its job then gets a new thread from asgiref.
            del bridge.context_to_thread_executor[key]
            if lazy.thread is not None:
                self._release_later(lazy.thread)

    def close(self) -> None:
        """Let each thread end after its job."""
        with self._lock:
            self._is_closed = True
            idle, self._idle = self._idle, []
        for thread in idle:
            self._release_later(thread)

    def _take(self) -> Executor:
        with self._lock:
            # `raft worker` knows by this name which threads must not prevent its exit.
            thread = self._idle.pop() if self._idle else ThreadPoolExecutor(1, "raft worker query")
        thread.submit(close_connections)
        return thread

    def _release_later(self, thread: Executor) -> None:
        # An executor refuses calls during the exit of the interpreter.
        with suppress(RuntimeError):
            thread.submit(self._release, thread)

    def _release(self, thread: Executor) -> None:
        end_job()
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
