"""A brief blocking wait for a save, so that a fast fsync completes in the same reactor turn.

Normally the writer thread reports a save through the reactor: it writes to a pipe, and the reactor
wakes up, reads the pipe and takes another turn. On a fast disk that takes as long as the save
itself. If no other save is in flight, the reactor thread may as well block. A disk that hangs
delays it by `MOST_SECONDS`, and a disk that is slow twice in a row is not waited for until a save
is fast again. A single slow save changes nothing, because those are common on a busy host.

A wait ends in one of two ways:

    the writer is done    the waiting thread reports the save, in its turn
    time has run out      the writer reports it, through the reactor

Both hold a lock, so a save is reported exactly once, whichever thread comes first.
"""

from __future__ import annotations

from collections import deque
from threading import Lock
from typing import Final

from attrs import define, field

MOST_SECONDS: Final = 0.002
"""The longest wait for a save, about a hundredth of an election timeout."""
SLOW_SAVES: Final = 2
"""After this many consecutive saves that took longer than that, the reactor stops waiting."""


def _locked_lock() -> Lock:
    lock = Lock()
    lock.acquire()
    return lock


@define(eq=False)
class BriefWait:
    """Lets the reactor thread block briefly until the writer thread has finished a save.

    The reactor thread calls `begin`, queues the save, and calls `end`. The writer calls `is_taken`
    when the save is durable. `_done_signal` is a lock that serves as a signal: it is unlocked only
    from when the writer ends the wait until `end` returns.

    Attributes:
        most_seconds: the longest wait for a save.
    """

    most_seconds: float = MOST_SECONDS
    durations: deque[float] = field(factory=lambda: deque(maxlen=1 << 15))
    """The duration of each recent save in seconds, for metrics."""
    _awaited: int | None = None
    """The ticket of the save that the reactor thread waits for, until the wait has ended."""
    _slow_saves: int = 0
    """How many of the latest saves in a row took longer than `most_seconds`."""
    _lock: Lock = field(factory=Lock)
    _done_signal: Lock = field(factory=_locked_lock)

    def begin(self, ticket: int) -> bool:
        """Prepare to block briefly for the save `ticket`, which is the only one in flight.

        Returns False if recent saves were too slow to wait for. Call this before queueing the save,
        and `end` afterwards.
        """
        if self._slow_saves >= SLOW_SAVES:
            return False
        self._awaited = ticket
        return True

    def end(self) -> bool:
        """Wait up to `most_seconds` for the save given to `begin`; return whether it is durable.

        After True the caller reports the save. After False the writer thread reports it later.
        """
        if not self.pause(self.most_seconds):
            with self._lock:
                if self._awaited is not None:
                    self._awaited = None
                    return False
            # The writer finished after the timeout, but before this thread took the lock.
            self._done_signal.acquire()
        return True

    def pause(self, seconds: float) -> bool:
        """Block for at most `seconds`; return whether the writer signalled completion."""
        return self._done_signal.acquire(True, seconds)

    def is_taken(self, ticket: int, took_seconds: float) -> bool:
        """Record that save `ticket` is durable, and wake the reactor thread if it waits for it.

        Returns True in that case; otherwise the writer must report the save itself. `took_seconds`
        is kept for metrics, and decides whether later saves are waited for.
        """
        self.durations.append(took_seconds)
        self._slow_saves = self._slow_saves + 1 if took_seconds > self.most_seconds else 0
        with self._lock:
            if ticket != self._awaited:
                return False
            self._awaited = None
            self._done_signal.release()
        return True
