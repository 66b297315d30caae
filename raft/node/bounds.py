"""What may wait inside one node, and when it takes snapshots.

What is too much is refused with `Overloaded` before anything is spent on it, and is definitely not
applied. One thing alone always fits, however large (`raft.transport.overload.is_too_much`).
"""

from __future__ import annotations

from attrs import frozen


@frozen
class Bounds:
    """What may wait inside one node, and when it takes snapshots; sizes in bytes.

    Attributes:
        queued_bytes: commands that wait for the next turn, and queries that have no answer.
        unapplied_bytes: committed entries that the state machine has not applied. Above it the
            node takes no more.
        forwarded_bytes: writes that wait for a connection to the leader.
        early_bytes: commands of all sessions that wait for the numbers before them.
        early_batches: the same of one session, as a number of boxes.
        session_batches: boxes of one session without an answer.
        opening_sessions: sessions that are being opened.
        waiting_queries: queries that wait for a change, such as watches.
        long_queries: batches of queries that run in other threads at once; further ones wait.
        backups: backups that are being read.
        cache_bytes: entries kept in memory after they are applied and saved.
        snapshot_factor: a snapshot is taken if the log since the last one is this many times as
            large as that one; 0 for never.
        snapshot_floor_bytes: but not for less log than this.
        snapshot_entries: a snapshot is taken after this many entries, too; 0 for never.
        trailing_entries: entries that a snapshot leaves in the log for nodes that are nearly there.
        trailing_bytes: the most log left for them, and for followers that were heard lately.
        snapshot_bytes_per_second: of all snapshots that are being sent, together; 0 for no limit.
        quota_bytes: the quota that this node wants for the state; 0 to derive it from its memory.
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
