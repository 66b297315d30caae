"""Shortens the interpreter's switch interval while the application's code runs in any thread.

A waiting thread asks for the GIL only after that interval without a wake-up. Each short release of
the GIL wakes it, too late to get it. With the default of 5 ms, a call that hashes or runs SQL every
millisecond would starve the watchdog's thread. And beside a long query, the reactor would wait for
5 ms after each system call.
"""

from __future__ import annotations

import sys
import threading
from typing import Final

SWITCH_SECONDS: Final = 0.0001


class _ShortSwitchInterval:
    """A context manager that several threads may be in at once."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._count = 0
        self._usual_seconds = 0.0

    def __enter__(self) -> None:
        with self._lock:
            self._count += 1
            if self._count == 1:
                self._usual_seconds = sys.getswitchinterval()
                sys.setswitchinterval(SWITCH_SECONDS)

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._count -= 1
            if not self._count:
                # The interpreter truncates to microseconds, which would shorten it each time.
                sys.setswitchinterval(self._usual_seconds + 1e-7)


SHORT_SWITCH_INTERVAL: Final = _ShortSwitchInterval()
