"""Admission control: a request that could not be answered in time is rejected immediately.

A queue that is limited only in bytes may hold more work than fits into a request's timeout. Under
sustained overload, every request then waits in the queue only to time out. So the queue's
throughput is estimated from the requests that had to wait in it, and a new request is rejected if
the work ahead of it would take more than a fraction of its timeout.

    a long wait     the throughput is (bytes ahead of the request, plus its own) / (its wait)
    a short wait    the throughput is unknown, because an idle queue may be much faster
    a wait that spans a stall (an election, a stalled disk) is ignored

So no request is rejected because of a stall, at startup, or after an idle period. A rejected
request was never queued, and is therefore definitely not applied.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define

from raft.errors import Overloaded

SHARE: Final = 0.5
"""The fraction of its timeout that a request may be expected to spend in the queue."""
LONG_SECONDS: Final = 0.25
"""The shortest wait from which the throughput of a queue is estimated."""
PAUSE_SECONDS: Final = 0.25
"""A longer gap between responses is a stall. Waits that span it are left out of the estimate."""
FREE_BYTES: Final = 64 << 10
"""No request is rejected while at most this much is queued, because latency dominates then."""


def is_too_much(waiting_bytes: int, size_bytes: int, most_bytes: int) -> bool:
    """Return whether adding `size_bytes` would exceed a queue's limit of `most_bytes`.

    An empty queue always accepts one item, however large.
    """
    return waiting_bytes > 0 and waiting_bytes + size_bytes > most_bytes


@define(eq=False)
class Admission:
    """The throughput estimate of one queue, which decides whether new requests are admitted.

    Attributes:
        bytes_per_second: the estimated throughput; infinite while it is unknown.
    """

    bytes_per_second: float = math.inf
    _progressed_at: float = -math.inf
    _resumed_at: float = -math.inf

    @property
    def is_known(self) -> bool:
        """Whether there is an estimate. Without one, no request is rejected."""
        return self.bytes_per_second != math.inf

    def forget(self) -> None:
        """Discard the estimate, because the leader has changed."""
        self.bytes_per_second = math.inf

    def progressed(self, now: float) -> None:
        """Record that a queued request was answered at `now`, in monotonic seconds.

        If the previous answer was more than `PAUSE_SECONDS` ago, the gap counts as a stall, and
        `learn` ignores the requests that were queued before `now`.
        """
        if now - self._progressed_at > PAUSE_SECONDS:
            self._resumed_at = now
        self._progressed_at = now

    def learn(self, size_bytes: int, begun: float, now: float) -> None:
        """Estimate the throughput from a request that waited for `size_bytes` to be processed.

        A wait shorter than `LONG_SECONDS` discards the estimate instead, and a wait that spans a
        stall changes nothing.

        The request was queued at `begun`, and answered at `now`.
        """
        waited = now - begun
        if begun < self._resumed_at:
            return
        self.bytes_per_second = size_bytes / waited if waited >= LONG_SECONDS else math.inf

    def refusal(self, ahead_bytes: int, seconds: float) -> Overloaded | None:
        """Return `Overloaded` if a new request would wait too long in the queue, or else None.

        `ahead_bytes` are queued before the request, and `seconds` is its timeout.
        """
        if ahead_bytes <= FREE_BYTES or not self.is_known:
            return None
        if ahead_bytes <= self.bytes_per_second * SHARE * seconds:
            return None
        expected = (
            f"{ahead_bytes / self.bytes_per_second:.2g} s" if self.bytes_per_second else "all"
        )
        return Overloaded(
            f"the queued requests would take {expected} of the {seconds:.3g} s that are left"
        )
