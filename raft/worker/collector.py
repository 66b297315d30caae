"""The garbage collections that free what a replaced thread has left behind.

A session of SQLAlchemy is in a reference cycle, and keeps its pool's connections. Jobs that wait
for that pool allocate nothing, so Python would never collect it. But a full collection holds the
GIL, and an outage of the database replaces a thread for each job.
"""

from __future__ import annotations

import gc
import threading
import time
from typing import Final

PAUSE_FACTOR: Final = 10
"""The pause after a collection lasts so many times as long as the collection."""
LONGEST_PAUSE_SECONDS: Final = 20.0
"""A pool of SQLAlchemy lets a job wait for 30 s by default."""


class Collector:
    """A thread that serves all requests since its last collection with a single one."""

    def __init__(self) -> None:
        self._is_requested, self._is_closed = threading.Event(), threading.Event()
        threading.Thread(target=self._serve, name="raft worker collector", daemon=True).start()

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
            began = time.monotonic()
            gc.collect()
            seconds = min(PAUSE_FACTOR * (time.monotonic() - began), LONGEST_PAUSE_SECONDS)
            if self._is_closed.wait(seconds):
                return
