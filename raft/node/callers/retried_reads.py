"""Reads of an embedded node that wait through an election."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from raft.errors import NotApplied, Timeout
from raft.node.context import NodeContext, Serving

PAUSE_SECONDS: Final = 0.05


def retried(
    context: NodeContext, serving: Serving, read: Callable[[float], Deferred[Any]], seconds: float
) -> Deferred[Any]:
    """Call `read` with the seconds that are left, until it has an answer or the node stops."""
    deadline, is_cancelled = context.clock() + seconds, False

    async def attempts() -> Any:
        while True:
            try:
                return await read(max(0.0, deadline - context.clock()))
            except NotApplied as error:
                # A cancelled read fails as one that was refused.
                if is_cancelled:
                    raise CancelledError from None
                if not serving.is_on:
                    raise
                if context.clock() + PAUSE_SECONDS >= deadline:
                    raise Timeout(False, str(error)) from error
            await deferLater(context.reactor, PAUSE_SECONDS)

    def cancel(_: object) -> None:
        nonlocal is_cancelled
        is_cancelled = True
        reading.cancel()

    def ended(result: object | Failure) -> None:
        if not answer.called:
            answer.callback(result)

    answer: Deferred[Any] = Deferred(cancel)
    reading = Deferred.fromCoroutine(attempts()).addBoth(ended)
    return answer
