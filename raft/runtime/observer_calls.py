"""Calls of an application's observers, which may be plain functions or `async def`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from inspect import iscoroutine
from typing import Any, NoReturn, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

T = TypeVar("T")

_tasks: set[asyncio.Task[Any]] = set()
"""The loop refers to its tasks only weakly."""


def start_task(coroutine: Coroutine[Any, Any, T]) -> Deferred[T]:
    """Run an observer's coroutine as a task of the running asyncio loop."""
    task = asyncio.get_running_loop().create_task(coroutine)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return Deferred.fromFuture(task).addErrback(_as_twisted_cancellation)


def _as_twisted_cancellation(failure: Failure) -> NoReturn:
    failure.trap(asyncio.CancelledError)
    raise CancelledError


class _LoopClock:
    """Calls observers on an asyncio loop."""

    start_coroutine = staticmethod(start_task)

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.callLater = loop.call_later


def running_clock(reactor: Any) -> Any:
    """Return `reactor`, or the asyncio loop that runs in its place, as for an `AsyncNode`."""
    # Twisted's asyncio reactor works whenever its loop runs, even if it was never started.
    if getattr(reactor, "running", True) or type(reactor).__module__.endswith(".asyncioreactor"):
        return reactor
    try:
        return _LoopClock(asyncio.get_running_loop())
    except RuntimeError:
        # The reactor is yet to start.
        return reactor


def call_observer(
    reactor: Any, observer: Callable[[Any], object], event: object, log: Callable[[Failure], None]
) -> None:
    """Call `observer`, and start the coroutine if it returns one. Nothing waits for its end.

    `log` gets its exception, or the later failure of its coroutine or Deferred.
    """
    try:
        result = observer(event)
    except Exception:
        log(Failure())
        return
    if iscoroutine(result):
        # The reactor of an `AsyncNode` runs it as a task, so that it can await asyncio's futures.
        result = getattr(reactor, "start_coroutine", Deferred.fromCoroutine)(result)
    if isinstance(result, Deferred):
        # Only the application can have cancelled it, so that is not a failure.
        result.addErrback(lambda failure: None if failure.check(CancelledError) else log(failure))
