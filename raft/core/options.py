"""Settings of the protocol, apart from `server` so that reading a file does not import the core."""

from __future__ import annotations

from functools import cached_property

from attrs import frozen


@frozen
class Options:
    """The protocol's settings; the same on every server but for good reason.

    Election timeouts are drawn from [election_timeout_seconds, twice that).
    `clock_drift_bound` is how many times faster one server's clock may run than another's, at
    least 1 and the same on every server; 0 means that no server serves reads by lease.
    """

    heartbeat_seconds: float = 0.06
    election_timeout_seconds: float = 0.3
    max_append_bytes: int = 256 * 1024
    max_append_entries: int = 1 << 30
    max_inflight_messages: int = 64
    max_inflight_bytes: int = 8 * 1024 * 1024
    max_uncommitted_bytes: int = 64 * 1024 * 1024
    disk_timeout_seconds: float = 2.0
    """A leader whose disk does nothing for so long steps down: its heartbeats would keep the others
    from electing a server that can write."""
    join_timeout_seconds: float = 30.0
    clock_drift_bound: float = 0.0
    pre_vote: bool = True
    check_quorum: bool = True
    busy_timeout_seconds: float = 10.0
    """How long a server sends keepalives during one call of a state machine; 0 for not at all."""

    @cached_property
    def promise_seconds(self) -> float:
        """How long after hearing a leader a server elects no other, even if that one is down."""
        return self.election_timeout_seconds if self.clock_drift_bound else 0.0
