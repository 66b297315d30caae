"""Calls of an application's observers, which may be plain functions or `async def`."""

from __future__ import annotations

from collections.abc import Callable
from inspect import iscoroutine
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure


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
        # Only the application can have cancelled it, so that is no failure.
        result.addErrback(lambda failure: None if failure.check(CancelledError) else log(failure))
