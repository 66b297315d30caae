"""A priority queue of request deadlines."""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator
from typing import Generic, Protocol, TypeVar

from attrs import Factory, define

SWEPT_AT_LEAST = 1024


class Waiting(Protocol):
    """A batch with a deadline of its own."""

    answered: bool


W = TypeVar("W", bound=Waiting)


@define(eq=False)
class Deadlines(Generic[W]):
    """A heap of deadlines in monotonic seconds, from which answered batches are removed lazily.

    Most batches are answered long before their deadline. They are swept out whenever the heap has
    doubled in size, so that a timeout of a day does not keep them in memory for a day.
    """

    soonest: float = math.inf
    """A lower bound on the next deadline. The batch that it belongs to may already be answered."""
    _heap: list[tuple[float, int, W]] = Factory(list)
    _count: int = 0
    _sweep_at: int = SWEPT_AT_LEAST

    def __len__(self) -> int:
        """Return the number of batches in the heap, including answered ones."""
        return len(self._heap)

    def add(self, deadline: float, batch: W) -> None:
        """Schedule `batch` to expire at `deadline`."""
        while self._heap and self._heap[0][2].answered:
            heapq.heappop(self._heap)
        if len(self._heap) >= self._sweep_at:
            self._heap = [each for each in self._heap if not each[2].answered]
            heapq.heapify(self._heap)
            self._sweep_at = max(SWEPT_AT_LEAST, 2 * len(self._heap))
        self._count += 1
        heapq.heappush(self._heap, (deadline, self._count, batch))
        self.soonest = self._heap[0][0]

    @property
    def next(self) -> float:
        """The earliest deadline of an unanswered batch, or infinity if there is none."""
        heap = self._heap
        while heap and heap[0][2].answered:
            heapq.heappop(heap)
        return heap[0][0] if heap else math.inf

    def due(self, now: float) -> Iterator[W]:
        """Remove and yield the unanswered batches whose deadline has passed."""
        while self.next <= now:
            yield heapq.heappop(self._heap)[2]
        self.soonest = self.next

    def clear(self) -> None:
        """Remove all deadlines."""
        self._heap.clear()
        self.soonest = math.inf
