"""Small tools for Deferreds that several callers wait for, or that outlive their caller."""

from __future__ import annotations

from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from raft.errors import RaftError

T = TypeVar("T")


class Signal:
    """Something that callers wait for. Each has a Deferred of its own, and may cancel it."""

    def __init__(self) -> None:
        self._waiting: dict[Deferred[Any], None] = {}

    def wait(self) -> Deferred[None]:
        """Fire at the next `fire`."""
        waiting: Deferred[None] = Deferred(self.forget)
        self._waiting[waiting] = None
        return waiting

    def forget(self, waiting: Deferred[Any]) -> None:
        """Never fire this one."""
        self._waiting.pop(waiting, None)

    def fire(self, result: Failure | None = None) -> None:
        """Tell all that wait."""
        for waiting in list(self._waiting):
            # An earlier caller may have cancelled it.
            if waiting in self._waiting:
                del self._waiting[waiting]
                waiting.callback(result)


def shielded(inner: Deferred[T]) -> Deferred[T]:
    """Return the result of `inner`. Cancelling raises `CancelledError`, and `inner` goes on."""
    # A Deferred without a canceller drops the one result that comes after it was cancelled.
    outer: Deferred[T] = Deferred()
    inner.addBoth(outer.callback)
    return outer


def unheard(work: Deferred[Any]) -> Deferred[Any]:
    """Drop the errors of work that nobody waits for; a bug is still logged."""
    return work.addErrback(lambda failure: failure.trap(RaftError, CancelledError) and None)
