"""Counts and times the calls of each method on this node. Nothing here is replicated."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Lock
from time import perf_counter
from typing import Final

from raft.errors import CommandError
from raft.objects.methods import Refusal

BOUNDS_SECONDS: Final = (0.0001, 0.001, 0.01, 0.1, 1.0, 10.0)
RECENT_CALLS: Final = 256
_FAULTS: Final = ("bad-value", "full", "no-context", "stored-types", "too-large", "too-long")
"""The reasons of a `CommandError` that is not the application's or the caller's own decision."""


class MethodCounts:
    """The calls of one method. Any thread may add one, which usually only appends to a list."""

    def __init__(self) -> None:
        self._recent: list[float] = []
        self._lock = Lock()
        self._within = [0] * len(BOUNDS_SECONDS)
        self._calls = self._refusals = self._failures = 0
        self._seconds = self._longest = 0.0

    def add(self, seconds: float) -> None:
        """Count a call."""
        self._recent.append(seconds)
        if len(self._recent) > RECENT_CALLS:
            self._sum_up()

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

    def _sum_up(self) -> None:
        with self._lock:
            if not (values := self._recent[:]):
                return
            del self._recent[: len(values)]
            if (longest := max(values)) > BOUNDS_SECONDS[0]:
                values.sort()
            for at, bound in enumerate(BOUNDS_SECONDS):
                self._within[at] += bisect_right(values, bound)
            self._calls += len(values)
            self._seconds += sum(values)
            self._longest = max(self._longest, longest)

    def status(self) -> dict[str, object]:
        """Return the numbers in an entry of the status key `methods`."""
        self._sum_up()
        within = zip(BOUNDS_SECONDS, self._within, strict=True) if self._calls else ()
        return {
            "calls": self._calls,
            "refusals": self._refusals,
            "failures": self._failures,
            "total_seconds": round(self._seconds, 6),
            "longest_seconds": round(self._longest, 6),
            "buckets": [[*each] for each in within],
        }
