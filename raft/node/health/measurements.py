"""Measures a node's latencies: histograms for metrics, and a sample a second for `SlowLeader`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from attrs import Factory, define

from raft.node.reports import Load
from raft.ops.histogram import ENTRIES, Histogram, quantile

WINDOW: Final = 10
"""How many of the last seconds count as recent."""


@define(eq=False)
class Measurements:
    """Aggregates, once per second, the samples that the turns and the log's writer collect.

    Attributes:
        disk: for each recent second, the median fsync time, or the wait for an unfinished fsync.
        reactor: for each recent second, the longest stall. Slow queries do not count, because they
            would stall the next leader too.
    """

    commits: deque[float]
    syncs: Callable[[], deque[float]]
    batches: deque[float]
    histograms: dict[str, Histogram] = Factory(
        lambda: {
            "commit_seconds": Histogram(),
            "disk_sync_seconds": Histogram(),
            "batch_entries": Histogram(ENTRIES),
            "reactor_delay_seconds": Histogram(),
        }
    )
    disk: deque[float | None] = Factory(lambda: deque(maxlen=WINDOW))
    reactor: deque[float | None] = Factory(lambda: deque(maxlen=WINDOW))
    _delays: deque[float] = Factory(deque)

    def rest(self, stalled: float) -> None:
        """Record an idle second without saves, whose longest reactor stall was `stalled`."""
        self._delays.append(stalled)
        self.disk.append(None)
        self.reactor.append(stalled)

    def take(
        self, seconds: float, stalled: float, lag: float, unsaved: float, uncommitted_bytes: int
    ) -> Load:
        """Record a period of `seconds`, and return its load.

        `unsaved` is how long the oldest save has been in flight. `stalled` is the period's longest
        stall, and `lag` the longest one that could justify a leadership transfer.
        """
        commits = self.histograms["commit_seconds"].drain(self.commits)
        syncs = self.histograms["disk_sync_seconds"].drain(self.syncs())
        entries = sum(self.histograms["batch_entries"].drain(self.batches))
        self._delays.append(stalled)
        self.histograms["reactor_delay_seconds"].drain(self._delays)
        self.disk.append(quantile(syncs, 0.5) if syncs else unsaved or None)
        # No check runs during a stall, so it counts for each second that it has lasted.
        self.reactor.extend([lag] * min(max(1, round(lag)), WINDOW))
        return Load(
            round(entries / seconds, 1),
            quantile(commits, 0.5),
            quantile(commits, 0.99),
            quantile(syncs, 0.99),
            uncommitted_bytes,
        )


def usual(recent: deque[float | None]) -> float | None:
    """Return the median of the per-second samples in `recent`, ignoring those that are None."""
    return quantile(sorted(each for each in recent if each is not None), 0.5)
