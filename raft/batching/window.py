"""The limit of the bytes of one queue that are on their way: the rest waits in the client.

A request that was sent cannot be taken back: it waits in buffers of the kernel and of the node,
before the requests of all other clients. A hundred clients fill these with more than a node works
off within their timeouts; then it works only for callers that have given up. So each client sends
no more than is answered soon:

    answered within LONG_SECONDS of the shortest time seen  -> a full window grows by as much
    answered later  -> it shrinks to the bytes that would have been answered by then
    never answered  -> the same: its time counts
    refused because of overload  -> it shrinks by half

The time of an idle way (a long distance, a slow machine) is no sign of a queue: it is the shortest
time seen, and is allowed for.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define

FIRST_BYTES: Final = 256 << 10
"""The limit before anything is known."""
LEAST_BYTES: Final = 16 << 10
"""The smallest limit; a single larger request may always go when nothing else is under way."""
LONG_SECONDS: Final = 0.25
"""The longest wait of a request behind others."""

Passage = tuple[int, int, float]
"""(its bytes, all bytes that were on their way with it, when it was sent)."""


@define(eq=False)
class Window:
    """The requests on their way, and their limit.

    Attributes:
        limit_bytes: nothing is sent while this number of bytes is on its way.
        sent_bytes: the bytes on their way.
    """

    limit_bytes: float = FIRST_BYTES
    sent_bytes: int = 0
    answer_seconds: float = 0.0
    """The time of the last answer; without an answer, twice the time that was waited."""
    _shortest_seconds: float = math.inf

    @property
    def is_full(self) -> bool:
        """Whether the next request must wait."""
        return self.sent_bytes >= self.limit_bytes

    def sent(self, size_bytes: int, now: float) -> Passage:
        """Count a box of `size_bytes` that leaves at `now` (monotonic seconds)."""
        self.sent_bytes += size_bytes
        return size_bytes, self.sent_bytes, now

    def left(self, passage: Passage) -> None:
        """Count it as gone; its time tells nothing."""
        self.sent_bytes -= passage[0]

    def refused(self, passage: Passage) -> None:
        """Count it as gone, and as too much."""
        size_bytes, sent_bytes, _ = passage
        self.sent_bytes -= size_bytes
        self.limit_bytes = max(LEAST_BYTES, min(self.limit_bytes, sent_bytes / 2))

    def ended(self, passage: Passage, now: float) -> None:
        """Count it as gone, and learn from its time."""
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
        """Count it as gone without an answer: its time was over."""
        known_seconds = self.answer_seconds
        self.ended(passage, now)
        self.answer_seconds = max(known_seconds, 2 * self.answer_seconds)
