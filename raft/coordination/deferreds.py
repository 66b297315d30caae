"""Small tools for Deferreds that several callers wait for, or that outlive their caller."""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from raft.errors import RaftError

T = TypeVar("T")


class Signal:
    """Something that callers wait for. Each has a Deferred of its own, and may cancel it."""

    def __init__(self) -> None:
        self._waiting: dict[Deferred[Any], None] = {}
        self._due: OrderedDict[Deferred[Any], Failure | None] = OrderedDict()
        self._is_firing = False

    def wait(self) -> Deferred[None]:
        """Fire at the next `fire`."""
        waiting: Deferred[None] = Deferred(self.forget)
        self._waiting[waiting] = None
        return waiting

    def forget(self, waiting: Deferred[Any]) -> None:
        """Never fire this one."""
        self._waiting.pop(waiting, None)
        self._due.pop(waiting, None)

    def fire(self, result: Failure | None = None) -> None:
        """Wake all that wait, in one loop: a waiter that fires again does not deepen the stack."""
        self._due.update(dict.fromkeys(self._waiting, result))
        self._waiting.clear()
        if self._is_firing:
            return
        self._is_firing = True
        try:
            while self._due:
                waiting, given = self._due.popitem(last=False)
                waiting.callback(given)
        finally:
            self._is_firing = False


class Slots:
    """A semaphore, first come first served. `DeferredSemaphore` wakes its waiters by recursion.

    Attributes:
        blocked: the owners of slots that are known to wait for somebody else.
    """

    def __init__(self, count: int) -> None:
        self.blocked: set[object] = set()
        self._count = self._free = count
        self._waiting: OrderedDict[Deferred[None], None] = OrderedDict()
        self._is_waking = False

    @property
    def is_idle(self) -> bool:
        """Whether no slot is taken, and nobody waits."""
        return self._free == self._count and not self._waiting

    def take(self) -> Deferred[None] | None:
        """Return None if the caller has a slot at once; else a Deferred for that."""
        if self._free and not self._waiting:
            self._free -= 1
            return None
        waiting: Deferred[None] = Deferred(self._waiting.pop)
        self._waiting[waiting] = None
        return waiting

    def give_back(self) -> None:
        """Free a slot."""
        self._free += 1
        self._wake()

    def _wake(self) -> None:
        if self._is_waking:
            return
        self._is_waking = True
        try:
            while self._free and self._waiting:
                self._free -= 1
                self._waiting.popitem(last=False)[0].callback(None)
        finally:
            self._is_waking = False


class Linger:
    """Holds callers back until `flush`, or for `seconds` at most; they go on in order."""

    def __init__(self, clock: Any, seconds: float) -> None:
        self._clock, self._seconds = clock, seconds
        self._signal = Signal()
        self._call: Any = None

    def wait(self) -> Deferred[None]:
        """Fire at the next flush."""
        if self._call is None:
            self._call = self._clock.callLater(self._seconds, self.flush)
        return self._signal.wait()

    def flush(self) -> None:
        """Let all go on that wait."""
        call, self._call = self._call, None
        if call is not None:
            if call.active():
                call.cancel()
            self._signal.fire()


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
