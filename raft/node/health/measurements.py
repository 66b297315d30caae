"""What a node has measured of itself: since its start, and in the last seconds."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec
from attrs import Factory, define

from raft.ops.histogram import ENTRIES, Histogram, quantile

WINDOW: Final = 10
"""How many of the last seconds count as recent."""


class Load(msgspec.Struct, frozen=True):
    """A leader's last second; None where nothing was measured."""

    writes_per_second: float | None = None
    write_p50_seconds: float | None = None
    write_p99_seconds: float | None = None
    sync_p99_seconds: float | None = None
    uncommitted_bytes: int | None = None


@define(eq=False)
class Measurements:
    """Empties, once a second, the queues that the turns and the disk's thread fill.

    Attributes:
        disk: for each recent second the median sync, or the wait for one that has not ended.
        reactor: for each recent second the longest stall that is a reason to hand over.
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
        """End a second in which nothing was saved."""
        self._delays.append(stalled)
        self.disk.append(None)
        self.reactor.append(stalled)

    def take(
        self, seconds: float, stalled: float, lag: float, unsaved: float, uncommitted_bytes: int
    ) -> Load:
        """End a span of `seconds`; a save has been under way for the last `unsaved` of them.

        `stalled` is its longest stall, and `lag` the longest that is a reason to hand over.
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
    """Return the median of the seconds that have a value."""
    return quantile(sorted(each for each in recent if each is not None), 0.5)
