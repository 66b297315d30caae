"""The garbage collections that free what a replaced thread has left behind.

A session of SQLAlchemy is in a reference cycle, and keeps its pool's connections. Jobs that wait
for that pool allocate nothing, so Python would never collect it. But a full collection holds the
GIL, and an outage of the database replaces a thread for each job. So a job waits for a collection
only if the replaced thread has kept a connection of a pool, which it has not in an outage.
"""

from __future__ import annotations

import gc
import sys
import threading
import time
from typing import Final

PAUSE_FACTOR: Final = 10
"""The pause after a collection lasts so many times as long as the collection."""
LONGEST_PAUSE_SECONDS: Final = 20.0
"""A pool of SQLAlchemy lets a job wait for 30 s by default."""

_borrowers: dict[int, threading.Thread] = {}
"""The thread that has checked out each connection of SQLAlchemy, by the `id` of its record."""
_collecting = threading.Lock()
"""`gc.collect` does nothing while the finalizers of another collection run."""


def watch_pools() -> None:
    """Record who has the connections of SQLAlchemy's pools, if the application has imported it."""
    # The package gets `__version__` at the end of its import, which a job may have in progress.
    if hasattr(package := sys.modules.get("sqlalchemy"), "__version__") and package is not None:
        events = {"checkout": _borrowed, "checkin": _returned, "detach": _returned}
        for name, listener in events.items():
            if not package.event.contains(package.pool.Pool, name, listener):
                package.event.listen(package.pool.Pool, name, listener)


def _borrowed(_connection: object, record: object, _proxy: object) -> None:
    _borrowers[id(record)] = threading.current_thread()


def _returned(_connection: object, record: object) -> None:
    _borrowers.pop(id(record), None)


class Collector:
    """A thread that serves all requests since its last collection with a single one."""

    def __init__(self) -> None:
        self._is_requested, self._is_closed = threading.Event(), threading.Event()
        threading.Thread(target=self._serve, name="raft worker collector", daemon=True).start()

    def clean_up_after(self, ended: threading.Thread) -> None:
        """Collect at once if a thread has ended with a connection of a pool, and otherwise soon."""
        if ended not in _borrowers.copy().values():
            self.request()
            return
        with _collecting:
            # One collection frees the connections of all threads that have ended before it.
            if ended in _borrowers.copy().values():
                gc.collect()

    def request(self) -> None:
        """Have a collection begin soon. Any thread may call this."""
        self._is_requested.set()

    def close(self) -> None:
        """Let the thread end."""
        self._is_closed.set()
        self._is_requested.set()

    def _serve(self) -> None:
        while self._is_requested.wait() and not self._is_closed.is_set():
            self._is_requested.clear()
            with _collecting:
                began = time.monotonic()
                gc.collect()
            seconds = min(PAUSE_FACTOR * (time.monotonic() - began), LONGEST_PAUSE_SECONDS)
            if self._is_closed.wait(seconds):
                return
