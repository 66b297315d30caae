"""The threads of asgiref's `sync_to_async`, in which Django runs its asynchronous queries.

By default, a process has one such thread, and so one connection, whose transactions, locks and
settings all jobs would share. Like a request of Django's ASGI server, each job gets its own.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, TypeVar
from weakref import WeakSet

from raft.objects.worker.database_errors import shows_broken_connection
from raft.objects.worker.django_connections import (
    close_broken_connections,
    close_connections,
    end_job,
    uses_django,
)

T = TypeVar("T")


class QueryThreads:
    """Each thread serves one job at a time, and keeps its connections for `CONN_MAX_AGE`."""

    def __init__(self) -> None:
        self._idle: list[Executor] = []
        self._renewal: Future[None] | None = None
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
        bridge.context_to_thread_executor[key] = lazy = _LazyThread(self._take, self._release_later)
        bridge.thread_sensitive_context.set(key)
        try:
            yield
        finally:
            lazy.job_ended()

    def renew_default_thread(self) -> None:
        """Queue a test of the connections in asgiref's default thread, before a job begins.

        That serves the threads which a job has started itself, because they lack its context.
        """
        bridge = getattr(sys.modules.get("asgiref.sync"), "SyncToAsync", None)
        default: Any = getattr(bridge, "single_thread_executor", None)
        # A call would start the thread, which most workers never need.
        if default is None or not getattr(default, "_threads", True) or not uses_django():
            return
        # A test that is still queued serves this job too.
        if (last := self._renewal) is None or last.running() or last.done():
            with suppress(RuntimeError):
                self._renewal = default.submit(close_broken_connections)

    def close(self) -> None:
        """Let each thread end after its job."""
        self.renew_default_thread()
        if self._renewal is not None:
            # This lasts as long as a hung call in the default thread, and so lets `raft worker`
            # know that it must not wait for that.
            name = "raft worker default query"
            threading.Thread(target=wait, args=[[self._renewal]], name=name, daemon=True).start()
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
    """Takes a thread at a call, and keeps it until the job and the tasks that called have ended.

    A task may outlast its job, as after an error in `gather`, and still be within a transaction.
    """

    def __init__(self, take: Callable[[], Executor], release: Callable[[Executor], None]) -> None:
        self._take, self._release = take, release
        self._thread: Executor | None = None
        self._users = WeakSet[object]([self])
        """The unfinished tasks, and this object for as long as the job runs."""
        self._lock = threading.Lock()

    def submit(self, function: Callable[..., T], /, *args: Any, **named: Any) -> Future[T]:
        call = partial(function, *args, **named)
        if (caller := _waiting_caller()) is not None:
            return caller.submit(call)
        with self._lock:
            self._thread = self._thread or self._take()
            future = self._thread.submit(call if self in self._users else partial(_renewing, call))
            user = asyncio.current_task() or future
            if user in self._users:
                return future
            self._users.add(user)
        user.add_done_callback(self._leave)
        return future

    def job_ended(self) -> None:
        with self._lock:
            # The tasks never end if a blocking handler has closed their loop.
            tasks = [it for it in self._users if isinstance(it, asyncio.Task)]
            self._users -= [it for it in tasks if it.get_loop().is_closed()]
        self._leave(self)

    def _leave(self, user: object) -> None:
        with self._lock:
            self._users.discard(user)
            if self._thread is not None and not self._users:
                self._release(self._thread)
                self._thread = None


def _waiting_caller() -> Executor | None:
    """Return the thread that waits in `async_to_sync` for the running loop, if any.

    Its transaction must include the queries of all tasks in that loop. Before 3.8, asgiref prefers
    the job's executor to it for those of a task, as `gather` makes.
    """
    callers = getattr(sys.modules["asgiref.sync"].AsyncToSync, "loop_thread_executors", {})
    caller: Executor | None = callers.get(asyncio.get_running_loop())
    return caller


def _renewing(call: Callable[[], T]) -> T:
    """Close a broken connection, because a task that has outlasted its job may never end."""
    try:
        return call()
    except Exception as error:
        if shows_broken_connection(error):
            close_connections()
        raise
