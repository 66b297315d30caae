"""Small tools for Deferreds that several callers wait for, or that outlive their caller."""

from __future__ import annotations

from collections import deque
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


class Turnstile:
    """Lets a number of callers pass in each interval; the others wait, in order."""

    def __init__(self, clock: Any, count: int, seconds: float) -> None:
        self._clock, self._count, self._seconds = clock, count, seconds
        self._left, self._until = count, 0.0
        self._waiting: deque[Deferred[None]] = deque()
        self._call: Any = None

    def wait(self) -> Deferred[None] | None:
        """Return None if the caller may pass at once; else a Deferred for its turn."""
        if self._call is None:
            if (now := self._clock.seconds()) >= self._until:
                self._left, self._until = self._count, now + self._seconds
            if self._left:
                self._left -= 1
                return None
            self._call = self._clock.callLater(self._seconds, self._open)
        self._waiting.append(Deferred())
        return self._waiting[-1]

    def stop(self) -> None:
        """Let none of those pass that wait."""
        self._waiting.clear()
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _open(self) -> None:
        passing = [self._waiting.popleft() for _ in range(min(self._count, len(self._waiting)))]
        self._call = self._clock.callLater(self._seconds, self._open) if self._waiting else None
        for each in passing:
            each.callback(None)


def shielded(inner: Deferred[T]) -> Deferred[T]:
    """Return the result of `inner`. Cancelling raises `CancelledError`, and `inner` goes on."""
    # A Deferred without a canceller drops the one result that comes after it was cancelled.
    outer: Deferred[T] = Deferred()
    inner.addBoth(outer.callback)
    return outer


def unheard(work: Deferred[Any]) -> Deferred[Any]:
    """Drop the errors of work that nobody waits for; a bug is still logged."""
    return work.addErrback(lambda failure: failure.trap(RaftError, CancelledError) and None)
