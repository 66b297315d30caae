"""One-shot timers that one thread waits for, and that another thread starts and cancels."""

from __future__ import annotations

import ctypes
import os
import select
import struct
import sys
import threading
import time
from contextlib import suppress
from typing import Final, Protocol

_ITIMERSPEC: Final = struct.Struct("4l")
"""Seconds and nanoseconds of the interval, then of the first expiry; see timerfd_create(2)."""


class Timer(Protocol):
    """A timer with one waiting thread."""

    def start(self, seconds: float) -> None:
        """Set the timer to expire in `seconds`, replacing any earlier setting."""

    def cancel(self) -> None:
        """Stop the timer, so that it does not expire."""

    def wait(self) -> None:
        """Block until the timer expires. It may also return earlier."""

    def close(self) -> None:
        """Release the timer's resources, after the last `wait`."""


def new_timer() -> Timer:
    """Return the best timer of this system."""
    if sys.platform == "linux" and hasattr(select, "poll"):
        with suppress(OSError, AttributeError):
            return KernelTimer()
    return ConditionTimer()


class KernelTimer:
    """Linux's timerfd. The waiting thread does not wake up for a timer that is cancelled in time.

    `os` has these calls only from Python 3.13 on.
    """

    def __init__(self) -> None:
        """Create the timer's file descriptor, or raise OSError."""
        # Unlike CDLL, PyDLL keeps the GIL during a call, which saves a thread switch.
        library = ctypes.PyDLL(None, use_errno=True)
        self._set_time = library.timerfd_settime
        self._fd: int = library.timerfd_create(time.CLOCK_MONOTONIC, os.O_NONBLOCK | os.O_CLOEXEC)
        if self._fd < 0:
            raise OSError(ctypes.get_errno(), "timerfd_create failed")
        # A blocking read would stop the whole process under gevent, whose threads are greenlets.
        self._poll = select.poll()
        self._poll.register(self._fd, select.POLLIN)

    def start(self, seconds: float) -> None:
        """See `Timer`."""
        # An expiry of zero would cancel the timer.
        expiry = divmod(max(1, int(seconds * 1e9)), 1_000_000_000)
        self._set_time(self._fd, 0, _ITIMERSPEC.pack(0, 0, *expiry), None)

    def cancel(self) -> None:
        """See `Timer`."""
        self._set_time(self._fd, 0, bytes(_ITIMERSPEC.size), None)

    def wait(self) -> None:
        """See `Timer`."""
        self._poll.poll()
        with suppress(BlockingIOError):
            os.read(self._fd, 8)

    def close(self) -> None:
        """See `Timer`."""
        os.close(self._fd)


class ConditionTimer:
    """A portable timer. Each `start` wakes the waiting thread."""

    def __init__(self) -> None:
        """Begin as a cancelled timer."""
        self._changed = threading.Condition()
        self._deadline: float | None = None

    def start(self, seconds: float) -> None:
        """See `Timer`."""
        with self._changed:
            self._deadline = time.monotonic() + seconds
            self._changed.notify()

    def cancel(self) -> None:
        """See `Timer`."""
        with self._changed:
            self._deadline = None

    def wait(self) -> None:
        """See `Timer`."""
        with self._changed:
            while self._deadline is None or self._deadline > time.monotonic():
                self._changed.wait(self._deadline and self._deadline - time.monotonic())
            self._deadline = None

    def close(self) -> None:
        """See `Timer`."""
