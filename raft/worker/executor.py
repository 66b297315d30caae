"""The threads and the asyncio loop in which handlers run.

All threads are daemons, so that a hung job does not prevent the exit of the process.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from queue import SimpleQueue
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred

from raft.aio import AsyncItem
from raft.bridge.remote import Bound
from raft.bridge.thread import Call, ReactorThread
from raft.client import RaftClient
from raft.coordination import Item
from raft.worker.handlers import Handler

Outcome = Deferred[BaseException | None]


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


class Executor:
    """Runs each handler where its declaration says. Use it in the reactor's thread only."""

    def __init__(self, client: RaftClient) -> None:
        self._reactor_thread = _ServiceThread(client.reactor)
        self._client = Bound(self._reactor_thread, client)
        self._work: SimpleQueue[tuple[Callable[[], object], Outcome] | None] = SimpleQueue()
        self._threads = self._busy_threads = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: set[object] = set()

    def run(self, handler: Handler, item: Item) -> Outcome:
        """Fire with what the handler raises, or with None."""
        work = partial(handler.call, item, self._client)
        if handler.item_class is Item:
            return maybeDeferred(work).addCallbacks(lambda _: None, lambda it: it.value)
        return self._in_loop(work) if handler.item_class is AsyncItem else self._in_thread(work)

    def close(self) -> None:
        """Cancel the asyncio tasks, and let each thread end after its job."""
        for _ in range(self._threads):
            self._work.put(None)
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._loop.stop)

    def _in_thread(self, work: Callable[[], object]) -> Outcome:
        if self._busy_threads == self._threads:
            name = f"raft worker {self._threads + 1}"
            threading.Thread(target=self._serve, name=name, daemon=True).start()
            self._threads += 1
        self._busy_threads += 1
        outcome: Outcome = Deferred()
        self._work.put((work, outcome))
        return outcome

    def _serve(self) -> None:
        for work, outcome in iter(self._work.get, None):
            error = None
            try:
                Context().run(work)
            except BaseException as raised:
                error = raised
            self._reactor_thread.submit(partial(self._thread_finished, outcome, error))

    def _thread_finished(self, outcome: Outcome, error: BaseException | None) -> None:
        self._busy_threads -= 1
        outcome.callback(error)

    def _in_loop(self, work: Callable[[], Any]) -> Outcome:
        if self._loop is None:
            loop = asyncio.new_event_loop()
            name = "raft worker asyncio"
            threading.Thread(target=_run_loop, args=[loop], name=name, daemon=True).start()
            self._loop = loop
        outcome: Outcome = Deferred()
        asyncio.run_coroutine_threadsafe(self._await(work, outcome), self._loop)
        return outcome

    async def _await(self, work: Callable[[], Any], outcome: Outcome) -> None:
        # The loop has only a weak reference to a task.
        self._tasks.add(task := asyncio.current_task())
        error = None
        try:
            await work()
        except BaseException as raised:
            error = raised
        self._tasks.discard(task)
        self._reactor_thread.submit(partial(outcome.callback, error))


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    with asyncio.Runner(loop_factory=lambda: loop):
        while True:
            # In a task that a handler has created, these would end the loop for all other jobs.
            with suppress(SystemExit, KeyboardInterrupt):
                return loop.run_forever()
