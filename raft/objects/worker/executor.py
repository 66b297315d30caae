"""The threads and the asyncio loop in which handlers run.

A thread is replaced only if its job has failed on a broken database connection, which may be
thread-local. Others are reused, because some pools never regain the connection of an ended thread.
All threads are daemons, so that a hung job does not prevent the exit of the process.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred

from raft.aio import AsyncItem
from raft.bridge.remote import Bound
from raft.bridge.thread import Call, ReactorThread
from raft.client import RaftClient
from raft.coordination import Item
from raft.objects.worker.attempts import Attempt
from raft.objects.worker.collector import Collector, watch_pools
from raft.objects.worker.contexts import job_context
from raft.objects.worker.django_connections import ClosingThreadPool, close_connections, end_job
from raft.objects.worker.query_threads import QueryThreads
from raft.objects.worker.shared_session import SharedSession

_numbers = count(1)


class _ServiceThread(ReactorThread):
    """Runs the handlers' calls in the service's reactor, in place of a background thread."""

    def __init__(self, reactor: Any) -> None:
        super().__init__(reactor)
        self._thread = threading.current_thread()
        self._is_woken = False

    def submit(self, function: Callable[[], object]) -> None:
        self._inbox.append(function)
        if not self._is_woken:
            self._is_woken = True
            self.reactor.callFromThread(self._run_inbox)

    def _run_inbox(self) -> None:
        self._is_woken = False
        while self._inbox:
            self._inbox.popleft()()

    def finish(self, call: Call[Any]) -> None:
        super().finish(call)
        self._deliver()


class _JobThread:
    """A thread that runs one function at a time. With gevent it is a greenlet."""

    def __init__(self, prepare: Callable[[], object] = bool) -> None:
        self._work: Callable[[], None] | None = None
        # Unlike a `SimpleQueue`, a lock is patched whenever threads are.
        self._has_work = threading.Lock()
        self._has_work.acquire()
        self._thread: threading.Thread = threading.Thread(
            target=self._serve,
            args=[prepare],
            name=f"raft worker {next(_numbers)}",
            daemon=True,
        )
        self._thread.start()

    def submit(self, work: Callable[[], None] | None) -> None:
        """Let the idle thread run `work`, or end if that is None."""
        self._work = work
        self._has_work.release()

    def successor(self, collector: Collector) -> _JobThread:
        """Return a thread that waits for the end of this one, and has its garbage collected."""
        thread = self._thread

        def prepare() -> None:
            thread.join()
            collector.clean_up_after(thread)

        return _JobThread(prepare)

    def _serve(self, prepare: Callable[[], object]) -> None:
        prepare()
        while self._has_work.acquire() and self._work is not None:
            self._work()
        close_connections(only_expired=False)


class Executor:
    """Runs each handler where its declaration says. Use it in the reactor's thread only."""

    def __init__(self, client: RaftClient) -> None:
        self._reactor_thread = _ServiceThread(client.reactor)
        self.session = Bound(self._reactor_thread, SharedSession(client))
        self._loop: asyncio.AbstractEventLoop | None = None
        self._idle_threads: list[_JobThread] = []
        self._collector: Collector | None = None
        self._query_threads = QueryThreads()
        self._is_closed = False
        self._tasks: set[object] = set()

    def run(self, attempt: Attempt, context: Context) -> Deferred[None]:
        """Run an attempt in `context`, and fire when it has ended."""
        self._query_threads.renew_default_thread()
        if attempt.handler.item_class is Item:
            return context.run(Deferred.fromCoroutine, attempt.run_in_reactor())
        ended: Deferred[None] = Deferred()
        if attempt.handler.item_class is AsyncItem:
            self._running_loop().call_soon_threadsafe(self._start, attempt, ended, context=context)
        else:
            watch_pools()
            thread = self._idle_threads.pop() if self._idle_threads else _JobThread()
            context = job_context(context, has_own_thread=True)
            thread.submit(partial(context.run, self._in_thread, thread, attempt, ended))
        return ended

    def close(self) -> None:
        """Cancel the asyncio tasks, and let each thread end after its job."""
        self._is_closed = True
        self._query_threads.close()
        if self._collector is not None:
            self._collector.close()
        while self._idle_threads:
            self._idle_threads.pop().submit(None)
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._loop.stop)

    def _in_thread(self, thread: _JobThread, attempt: Attempt, ended: Deferred[None]) -> None:
        def end() -> None:
            if self._is_closed:
                thread.submit(None)
            elif attempt.has_broken_connection:
                thread.submit(None)
                # If no thread can be started, the next job reports that.
                with suppress(RuntimeError):
                    self._collector = self._collector or Collector()
                    self._idle_threads.append(thread.successor(self._collector))
            else:
                self._idle_threads.append(thread)
            ended.callback(None)

        try:
            close_connections()
            # The handler reaches `sync_to_async` through `asyncio.run`.
            with self._query_threads.for_job():
                attempt.run_blocking()
            end_job()
        finally:
            self._reactor_thread.submit(end)

    async def _in_task(self, attempt: Attempt) -> None:
        with self._query_threads.for_job():
            await attempt.run_in_asyncio()

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            loop = asyncio.new_event_loop()
            loop.set_default_executor(ClosingThreadPool(thread_name_prefix="asyncio"))
            name = "raft worker asyncio"
            threading.Thread(target=_run_loop, args=[loop], name=name, daemon=True).start()
            self._loop = loop
        return self._loop

    def _start(self, attempt: Attempt, ended: Deferred[None]) -> None:
        # The loop has only a weak reference to a task.
        self._tasks.add(task := asyncio.create_task(self._in_task(attempt)))
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: self._reactor_thread.submit(partial(ended.callback, None)))


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    with asyncio.Runner(loop_factory=lambda: loop):
        while True:
            # In a task that a handler has created, these would end the loop for all other jobs.
            with suppress(SystemExit, KeyboardInterrupt):
                return loop.run_forever()
