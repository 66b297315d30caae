"""Counts and times the calls of each method on this node. Nothing here is replicated."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import accumulate
from threading import Lock
from time import perf_counter
from typing import Final

from raft.errors import CommandError
from raft.objects.methods import Refusal

QUICK_SECONDS: Final = 0.001
BOUNDS_SECONDS: Final = (QUICK_SECONDS, 0.01, 0.1, 1.0, 10.0)
_FAULTS: Final = ("bad-value", "full", "no-context", "stored-types", "too-large", "too-long")
"""The reasons of a `CommandError` that is not the application's or the caller's own decision."""


class MethodCounts:
    """The calls of one method. Any thread may `add` one.

    Attributes:
        quick_calls: calls that the reactor's thread has counted directly, as `add` would slow them.
        quick_seconds: their total duration.
        quick_limit: the longest duration of such a call; it changes no maximum and no other bucket.
    """

    def __init__(self) -> None:
        self.quick_calls = self._refusals = self._failures = 0
        self.quick_seconds = self.quick_limit = self._seconds = self._longest = 0.0
        self._lock = Lock()
        self._buckets = [0] * (len(BOUNDS_SECONDS) + 1)

    def add(self, seconds: float) -> None:
        """Count a call."""
        with self._lock:
            self._buckets[bisect_left(BOUNDS_SECONDS, seconds)] += 1
            self._seconds += seconds
            if seconds > self._longest:
                self._longest, self.quick_limit = seconds, min(seconds, QUICK_SECONDS)

    def add_error(self, seconds: float, error: BaseException) -> None:
        """Count a call that has raised `error`."""
        self.add(seconds)
        is_refusal = isinstance(error, Refusal) or (
            isinstance(error, CommandError) and error.reason not in _FAULTS
        )
        with self._lock:
            self._refusals += is_refusal
            self._failures += not is_refusal

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Count the block as a call. This is too slow for the calls of clients."""
        began = perf_counter()
        try:
            yield
        except BaseException as error:
            self.add_error(perf_counter() - began, error)
            raise
        self.add(perf_counter() - began)

    def status(self) -> dict[str, object]:
        """Return the numbers in an entry of the status key `methods`."""
        _, *counts, calls = accumulate(self._buckets, initial=self.quick_calls)
        within = zip(BOUNDS_SECONDS, counts, strict=True) if calls else ()
        return {
            "calls": calls,
            "refusals": self._refusals,
            "failures": self._failures,
            "total_seconds": round(self._seconds + self.quick_seconds, 6),
            "longest_seconds": round(self._longest, 6),
            "buckets": [[*each] for each in within],
        }
