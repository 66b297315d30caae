"""Wakes the callers of an answered request one after another.

Threads that are woken together all wait for the GIL, and so each sleeps and wakes twice. Here each
caller wakes the next as it returns. If one is interrupted before that, the others find their
results when they next poll.
"""

from __future__ import annotations

import threading
from collections import deque
from typing import Final

POLL_SECONDS: Final = 0.25
"""The longest time for which a caller sleeps without looking for its result."""


class Caller:
    """A thread that may sleep on `wake`, until it sets `has_left` and calls `Wakeups.wake_next`."""

    __slots__ = ("has_left", "wake")

    def __init__(self) -> None:
        self.has_left, self.wake = False, threading.Lock()
        self.wake.acquire()

    def notify(self) -> None:
        """End its sleep, or else its next one."""
        try:
            self.wake.release()
        except RuntimeError:
            return


class Wakeups(deque[Caller]):
    """The callers that have their results, and have not been woken yet."""

    def wake_next(self) -> None:
        """Wake the first one that is still there."""
        try:
            while self:
                if not (caller := self.popleft()).has_left:
                    caller.notify()
                    return
        except IndexError:
            # Another thread has taken the last one.
            return
