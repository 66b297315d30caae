"""The protocol's settings, separate from `server` so that loading them does not import the core."""

from __future__ import annotations

from functools import cached_property

from attrs import frozen


@frozen
class Options:
    """The protocol's settings, which should normally be the same on every server.

    Election timeouts are drawn between `election_timeout_seconds` and twice that.
    `clock_drift_bound` is the largest factor by which one server's clock may run faster than
    another's. It must be at least 1 and the same on every server, or 0 to turn leader leases off.
    """

    heartbeat_seconds: float = 0.06
    election_timeout_seconds: float = 0.3
    max_append_bytes: int = 256 * 1024
    max_append_entries: int = 1 << 30
    max_inflight_messages: int = 64
    max_inflight_bytes: int = 8 * 1024 * 1024
    max_uncommitted_bytes: int = 64 * 1024 * 1024
    disk_timeout_seconds: float = 2.0
    """A leader steps down if its disk completes no save for this long.

    Otherwise its heartbeats would keep the others from electing a server that can write.
    """
    join_timeout_seconds: float = 30.0
    clock_drift_bound: float = 0.0
    pre_vote: bool = True
    check_quorum: bool = True
    busy_timeout_seconds: float = 10.0
    """How long a server sends keepalives during one state machine call; 0 turns them off."""

    @cached_property
    def promise_seconds(self) -> float:
        """How long after hearing a leader a server refuses to elect another, even after a crash."""
        return self.election_timeout_seconds if self.clock_drift_bound else 0.0
