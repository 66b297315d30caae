"""Limits on the queues of a node, and the thresholds at which it takes snapshots.

A request that exceeds a limit is refused with `Overloaded` before any work is done, and is
definitely not applied. An empty queue accepts one request of any size
(`raft.transport.overload.is_too_much`). Under a small memory limit, the sizes that are left at
their defaults shrink (`raft.node.settings.fitted`).
"""

from __future__ import annotations

from attrs import frozen


@frozen
class Bounds:
    """The limits on a node's queues, and its snapshot thresholds. Sizes are in bytes.

    Attributes:
        queued_bytes: the limit for commands that wait for the next turn, and separately for
            unanswered queries.
        unapplied_bytes: the limit for committed entries that are not applied yet. Above it, the
            node accepts no further entries.
        forwarded_bytes: the limit for writes that wait for a connection to the leader.
        early_bytes: the limit for commands that wait for lower sequence numbers, over all sessions.
        early_batches: the maximum number of such boxes in one session.
        session_batches: the maximum number of unanswered boxes in one session.
        opening_sessions: the maximum number of sessions that are being opened at once.
        waiting_queries: the maximum number of queries that wait for a change, such as watches.
        long_queries: how many batches of queries may run in other threads at once. Others wait.
            0 keeps all code of a `Durable` class in the reactor's thread, and is 1 otherwise.
        backups: the maximum number of backups that are being read at once.
        cache_bytes: how much of the log stays in memory after it is applied and saved.
        snapshot_factor: take a snapshot when the log since the last snapshot is this many times as
            large as that snapshot; 0 for never.
        snapshot_floor_bytes: the minimum size of the log at which `snapshot_factor` applies.
        snapshot_entries: also take a snapshot after this many entries; 0 for never.
        trailing_entries: how many entries stay in the log after a snapshot, for followers that lag
            slightly.
        trailing_bytes: the size limit for those entries, and for entries that are kept because a
            recently active follower lacks them.
        snapshot_bytes_per_second: the combined rate limit for sending snapshots; 0 for no limit.
        quota_bytes: the quota for the state's size that this node proposes; 0 to derive it from the
            node's memory.
    """

    queued_bytes: int = 64 << 20
    cache_bytes: int = 64 << 20
    unapplied_bytes: int = 256 << 20
    snapshot_factor: float = 4.0
    snapshot_floor_bytes: int = 64 << 20
    snapshot_entries: int = 1_000_000
    trailing_entries: int = 10_000
    trailing_bytes: int = 256 << 20
    snapshot_bytes_per_second: int = 0
    forwarded_bytes: int = 16 << 20
    early_bytes: int = 16 << 20
    early_batches: int = 16
    session_batches: int = 4096
    opening_sessions: int = 256
    backups: int = 4
    waiting_queries: int = 65_536
    long_queries: int = 4
    quota_bytes: int = 0
