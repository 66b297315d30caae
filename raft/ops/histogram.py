"""Histograms for metrics. The write path only appends to a queue, which is counted later."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from typing import Final

from attrs import Factory, define

SECONDS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)
ENTRIES: Final = tuple(2**power for power in range(14))


@define(eq=False)
class Histogram:
    """A cumulative histogram: `counts[i]` is the number of values up to `bounds[i]`, inclusive."""

    bounds: Sequence[float] = SECONDS
    counts: list[int] = Factory(lambda self: [0] * len(self.bounds), takes_self=True)
    count: int = 0
    total: float = 0.0

    def drain(self, queue: deque[float]) -> list[float]:
        """Move the values from `queue` into the histogram, and return them sorted.

        Another thread may append to the queue meanwhile.
        """
        values = sorted([queue.popleft() for _ in range(len(queue))])
        if values:
            for at, bound in enumerate(self.bounds):
                self.counts[at] += bisect_right(values, bound)
            self.count += len(values)
            self.total += sum(values)
        return values


def quantile(values: Sequence[float], share: float) -> float | None:
    """Return the `share` quantile of the sorted `values`, or None if they are empty.

    `share` must be at least 0 and below 1. The result is rounded to six decimal places.
    """
    return round(values[int(share * len(values))], 6) if values else None
