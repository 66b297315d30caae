"""A leader's record of one follower's progress, and flow control for it [RULES L5, L7]."""

from __future__ import annotations

import math
from collections import deque
from enum import Enum
from typing import Final

from attrs import Factory, define


class ReplicationState(Enum):
    """How the leader sends to a follower.

    PROBE: one message in flight, until a point is found at which the logs match. REPLICATE: a
    window of messages is sent without waiting for answers. SNAPSHOT: no entries are sent, because a
    snapshot is in flight. QUARANTINED: nothing is sent, because the follower has lost entries that
    it had acknowledged.
    """

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"
    QUARANTINED = "quarantined"


# Every message needs these, and CPython 3.11 is slow to look up a member in its enum.
PROBE: Final = ReplicationState.PROBE
REPLICATE: Final = ReplicationState.REPLICATE
SNAPSHOT: Final = ReplicationState.SNAPSHOT
QUARANTINED: Final = ReplicationState.QUARANTINED


@define
class Progress:
    """One follower, as the leader of one term sees it.

    Invariants: next_index > match_index, and match_index only grows, except on quarantine.
    """

    next_index: int
    heard_at: float
    match_index: int = 0
    state: ReplicationState = PROBE
    paused: bool = False
    """In PROBE: whether the one allowed message is in flight."""
    acked_sequence: int = 0
    match_sequence: int = 0
    """The leader's sequence when `match_index` last rose. Later messages must find that match."""
    append_sequence: int = 0
    """The sequence of the last message that carried entries, or that overtook them."""
    first_sequence: int = 0
    """Answers with a lower sequence are ignored: they may be from a predecessor with this id."""
    promise_seconds: float = 0.0
    answered_since: float = -math.inf
    """The follower has answered a message sent at or after this time. Leases count from it."""
    keepalive_at: float = -math.inf
    """When its last keepalive arrived. Unlike `heard_at`, it only postpones a step-down."""
    snapshot_index: int = 0
    _inflight: deque[tuple[int, int]] = Factory(deque)
    inflight_bytes: int = 0

    @property
    def inflight_count(self) -> int:
        """How many messages with entries are unacknowledged in the `REPLICATE` state.

        It is 0 in any other state. In particular a probe is not counted; `paused` tracks that.
        """
        return len(self._inflight)

    @property
    def has_answered(self) -> bool:
        """Whether the follower has answered in this term. `heard_at` is set even before it has."""
        return self.acked_sequence > 0

    @property
    def alive_at(self) -> float:
        """The time at which the follower's last answer or keepalive arrived."""
        return max(self.heard_at, self.keepalive_at)

    def heard(self, now: float, sequence: int) -> None:
        """Record an answer of the current term, including a refusal."""
        if now > self.heard_at:
            self.heard_at = now
        if sequence > self.acked_sequence:
            self.acked_sequence = sequence

    def sent(self, end: int, size_bytes: int, sequence: int) -> None:
        """Record that message number `sequence` was sent, with the entries below index `end`.

        A probe only pauses further sending. Otherwise `next_index` advances to `end`, and the
        message counts against the window.
        """
        self.append_sequence = sequence
        if self.state is PROBE:
            self.paused = True
            return
        self.next_index = end
        self._inflight.append((end, size_bytes))
        self.inflight_bytes += size_bytes

    def matched(self, index: int, sequence: int) -> None:
        """Record that the follower has saved everything up to `index`.

        This frees the window of the messages up to there. `sequence` is the number of the leader's
        latest message, not that of the answer.
        """
        while self._inflight and self._inflight[0][0] <= index + 1:
            self.inflight_bytes -= self._inflight.popleft()[1]
        if index > self.match_index:
            self.match_index = index
            self.match_sequence = sequence
            if index >= self.next_index:
                self.next_index = index + 1

    def probe(self, next_index: int) -> None:
        """Start probing for the follower's position at `next_index`, but above the match index.

        The messages in flight are forgotten.
        """
        self._change(PROBE)
        self.next_index = max(next_index, self.match_index + 1)

    def replicate(self, received_index: int) -> None:
        """Start streaming entries after `received_index`, up to which the logs match.

        The follower need not have saved those entries yet.
        """
        self._change(REPLICATE)
        self.next_index = max(self.match_index, received_index) + 1

    def send_snapshot(self) -> None:
        """Record that the follower is sent a snapshot, because the log lacks what it needs."""
        self._change(SNAPSHOT)

    def quarantine(self) -> None:
        """Ignore the follower from now on, because it has lost acknowledged entries [RULES L5].

        Its match index is reset to 0.
        """
        self._change(QUARANTINED)
        self.match_index = 0

    def _change(self, state: ReplicationState) -> None:
        self.state = state
        self.paused = False
        self.inflight_bytes = 0
        self._inflight.clear()
