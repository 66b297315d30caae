"""Small tools for Deferreds that several callers wait for, or that outlive their caller."""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from raft.errors import RaftError

T = TypeVar("T")


class Signal:
    """An event that callers wait for. Each gets its own Deferred, which it may cancel."""

    def __init__(self) -> None:
        self._waiting: dict[Deferred[Any], None] = {}
        self._due: OrderedDict[Deferred[Any], Failure | None] = OrderedDict()
        self._is_firing = False

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires at the next call of `fire`."""
        waiting: Deferred[None] = Deferred(self.forget)
        self._waiting[waiting] = None
        return waiting

    def forget(self, waiting: Deferred[Any]) -> None:
        """Remove a waiter, so that its Deferred never fires."""
        self._waiting.pop(waiting, None)
        self._due.pop(waiting, None)

    def fire(self, result: Failure | None = None) -> None:
        """Fire the Deferreds of all current waiters with `result`, in the order of their arrival.

        A `Failure` makes them fail. If a callback calls `fire` again, the outer call delivers that
        result too, so there is no recursion.
        """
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
    """A FIFO semaphore. Unlike `DeferredSemaphore`, it wakes its waiters without recursion.

    Attributes:
        blocked: the owners of slots that are known to be waiting for another holder.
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
        """Take a slot, and return None if that succeeded at once.

        Otherwise return a Deferred that fires once the caller has been given a slot.
        """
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
    """Delays callers until `flush`, or for at most `seconds`, and then resumes them in order."""

    def __init__(self, clock: Any, seconds: float) -> None:
        self._clock, self._seconds = clock, seconds
        self._signal = Signal()
        self._call: Any = None

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires at the next `flush`.

        The first waiter also starts a timer that calls `flush` after `seconds`, so later waiters
        may wait for less.
        """
        if self._call is None:
            self._call = self._clock.callLater(self._seconds, self.flush)
        return self._signal.wait()

    def flush(self) -> None:
        """Resume all waiting callers."""
        call, self._call = self._call, None
        if call is not None:
            if call.active():
                call.cancel()
            self._signal.fire()


class RateLimiter:
    """Admits `count` callers in each interval of `seconds`. The others wait in FIFO order."""

    def __init__(self, clock: Any, count: int, seconds: float) -> None:
        self._clock, self._count, self._seconds = clock, count, seconds
        self._left, self._until = count, 0.0
        self._waiting: deque[Deferred[None]] = deque()
        self._call: Any = None

    def wait(self) -> Deferred[None] | None:
        """Return None if the caller may proceed now, or else a Deferred that fires when it may."""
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
        """Drop the waiting callers, whose Deferreds then never fire."""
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
    """Return a Deferred for the result of `inner`; cancelling it does not cancel `inner`.

    The result moves to the new Deferred, and `inner` continues with None.
    """
    # A Deferred without a canceller drops the one result that comes after it was cancelled.
    outer: Deferred[T] = Deferred()
    inner.addBoth(outer.callback)
    return outer


def unheard(work: Deferred[Any]) -> Deferred[Any]:
    """Swallow `RaftError` and cancellation of work that nobody awaits. Bugs are still logged."""
    return work.addErrback(lambda failure: failure.trap(RaftError, CancelledError) and None)
