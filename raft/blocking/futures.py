"""Futures for events in the background thread, whose callbacks run outside that thread."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

from twisted.internet.defer import Deferred

from raft.bridge.remote import Bound
from raft.bridge.thread import ReactorThread

T = TypeVar("T")


class _EventFuture(Future[None]):
    """A future that runs its callbacks in new threads, so they cannot block lease renewals."""

    def __init__(self, thread: ReactorThread) -> None:
        super().__init__()
        self._thread = thread
        self.set_running_or_notify_cancel()

    def add_done_callback(self, fn: Callable[[Future[None]], object]) -> None:
        def elsewhere(future: Future[None]) -> None:
            if self._thread.is_running_here:
                threading.Thread(
                    target=fn, args=(future,), name="raft callback", daemon=True
                ).start()
            else:
                fn(future)

        super().add_done_callback(elsewhere)


def as_future(remote: Bound[T], event: Callable[[T], Deferred[None]]) -> Future[None]:
    """Return a future for a Deferred of the background thread."""
    thread = remote.thread()
    future = _EventFuture(thread)
    thread.submit(
        lambda: event(remote.value).addCallbacks(
            future.set_result, lambda failure: future.set_exception(failure.value)
        )
    )
    return future


def done_future() -> Future[None]:
    """Return a future that is already completed."""
    future: Future[None] = Future()
    future.set_result(None)
    return future
