"""Progress of a large transfer, for nodes and all clients; it imports no Twisted.

Bytes that move in either direction are a sign of life. So a timeout of a connection counts from the
last progress, and not from the start of a message.

A sender cannot see its own progress reliably. The kernel of a frozen process still acknowledges
bytes, and a proxy takes megabytes at once. So the receiver of a message that arrives slowly reports
that to the sender: a client or its node with `Progress`, and a follower as it answers a heartbeat.
For a receiver that sends no reports, as in HTTP, a node watches its own unsent bytes.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define

from raft.transport.boxes import Box, encode_box

REPORT_SECONDS: Final = 0.1
"""The interval of reports. It is well below the default election timeout, and a client's probes."""
LEAST_BYTES: Final = 2 << 10
"""Fewer bytes are not progress to a node, or a trickle could occupy it at no cost to the sender."""

PROGRESS: Final = b"Progress"


def progress_box(tag: bytes = b"") -> bytes:
    """Return the report that the request `tag`, or any response, is still arriving."""
    return encode_box([(b"_command", PROGRESS), (b"request", tag)])


def request_of(box: Box) -> bytes:
    """Return the tag that a report or an incomplete response concerns; b"" if it is not known."""
    return box.get(b"_answer") or box.get(b"request", b"")


@define(eq=False)
class ReportPace:
    """Decides when a receiver reports progress, which it never does for a quick transfer."""

    _reported_at: float = -math.inf
    _read_at: float = -math.inf
    _box_count: int = -1

    def is_due(self, box_count: int, now: float) -> bool:
        """Return whether to report a read that has ended within a box, after `box_count` boxes."""
        # Boxes that follow each other closely are one transfer.
        if box_count != self._box_count and now - self._read_at >= REPORT_SECONDS:
            self._reported_at = now
        self._box_count, self._read_at = box_count, now
        if now - self._reported_at < REPORT_SECONDS:
            return False
        self._reported_at = now
        return True


@define(eq=False)
class StallCounter:
    """Counts the ticks of a node's timer for which a connection has made no progress.

    Attributes:
        ticks: how many ticks have passed since the last progress.
        received_bytes: add the bytes of an incomplete message here as they arrive.
    """

    ticks: int = 0
    received_bytes: int = 0
    _most_unsent_bytes: int = 0

    def restart(self) -> None:
        """Count from 0 again."""
        self.ticks = self.received_bytes = self._most_unsent_bytes = 0

    def tick(self, unsent_bytes: int) -> bool:
        """Count a tick, and return whether there was progress.

        `unsent_bytes` must include those in the kernel's buffer, which have not moved yet.
        """
        sent_bytes = max(0, self._most_unsent_bytes - unsent_bytes)
        has_moved = self.received_bytes + sent_bytes >= LEAST_BYTES
        if has_moved:
            self.restart()
        self.ticks += 1
        self._most_unsent_bytes = max(self._most_unsent_bytes, unsent_bytes)
        return has_moved
