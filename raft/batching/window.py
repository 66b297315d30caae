"""A congestion window that limits a queue's bytes in flight. The rest waits in the client.

A request that has been sent cannot be taken back. It waits in the buffers of the kernel and the
node, ahead of other clients' requests. A hundred clients can fill these with more than the node can
process within their timeouts, and it then works only for callers that have given up. So each client
sends no more than can be answered soon:

- If a box is answered within `LONG_SECONDS` of the shortest latency seen, and the window was at
  least half full, the window grows by the size of that box.
- If it is answered later, or times out, the window shrinks to the bytes that would have been
  answered by then.
- If it is refused because of overload, the window shrinks to half of the bytes in flight.

The latency of an idle path, such as a long distance or a slow state machine, is not a sign of
queueing. The shortest latency seen is therefore the baseline.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define

FIRST_BYTES: Final = 256 << 10
"""The initial size of the window."""
LEAST_BYTES: Final = 16 << 10
"""The minimum size of the window. A larger request may be sent if nothing else is in flight."""
LONG_SECONDS: Final = 0.25
"""The longest time that a request should spend queued behind others."""

Passage = tuple[int, int, float]
"""A box in flight: (its size, all bytes in flight including it, the time it was sent)."""


@define(eq=False)
class Window:
    """The number of bytes in flight, and their adaptive limit.

    Attributes:
        limit_bytes: nothing is sent while at least this many bytes are in flight.
        sent_bytes: the bytes in flight.
    """

    limit_bytes: float = FIRST_BYTES
    sent_bytes: int = 0
    answer_seconds: float = 0.0
    """The latency of the last answer. After a timeout, it is at least twice the time waited."""
    _shortest_seconds: float = math.inf

    @property
    def is_full(self) -> bool:
        """Whether the next request must wait."""
        return self.sent_bytes >= self.limit_bytes

    def sent(self, size_bytes: int, now: float) -> Passage:
        """Count a box of `size_bytes` that is sent at `now`, in monotonic seconds.

        Pass the result to `ended`, `expired`, `refused` or `left` when the box is no longer in
        flight.
        """
        self.sent_bytes += size_bytes
        return size_bytes, self.sent_bytes, now

    def left(self, passage: Passage) -> None:
        """Stop counting a box as in flight, without adapting the window to its latency."""
        self.sent_bytes -= passage[0]

    def refused(self, passage: Passage) -> None:
        """Remove a box that was refused because of overload, and shrink the window."""
        size_bytes, sent_bytes, _ = passage
        self.sent_bytes -= size_bytes
        self.limit_bytes = max(LEAST_BYTES, min(self.limit_bytes, sent_bytes / 2))

    def ended(self, passage: Passage, now: float) -> None:
        """Remove an answered box, and adapt the window to its latency."""
        size_bytes, sent_bytes, begun = passage
        self.sent_bytes -= size_bytes
        seconds = self.answer_seconds = now - begun
        if seconds < self._shortest_seconds:
            self._shortest_seconds = seconds
        allowed_seconds = self._shortest_seconds + LONG_SECONDS
        if seconds > allowed_seconds:
            fitting = sent_bytes * allowed_seconds / seconds
            self.limit_bytes = max(LEAST_BYTES, min(self.limit_bytes, fitting))
        elif 2 * sent_bytes >= self.limit_bytes:
            self.limit_bytes += size_bytes

    def expired(self, passage: Passage, now: float) -> None:
        """Remove a box that has timed out, and treat the time waited as its latency."""
        known_seconds = self.answer_seconds
        self.ended(passage, now)
        self.answer_seconds = max(known_seconds, 2 * self.answer_seconds)
