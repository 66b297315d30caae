"""Restores a received snapshot into the state machine, for a few milliseconds in each turn.

The snapshot is already durable, and the log continues after it: the node saves and acknowledges
entries, and answers heartbeats. Only work that needs the state machine has to wait.

An on-disk state machine restores the snapshot only once the snapshot's marker in the log is durable
too. Otherwise a crash in between would leave the state machine ahead of its log, which could not be
distinguished from a lost log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from attrs import define

from raft.interfaces import SnapshotMeta
from raft.replica import Replica

STEPS_AT_ONCE = 4
"""The maximum number of restore steps in one turn."""


@define(eq=False, repr=False)
class Installing:
    """Runs the steps of a restore. A later snapshot replaces one that is unfinished."""

    replica: Replica
    clock: Callable[[], float]
    abandon: Callable[[], bool]
    """See `Snapshots.abandon`. No step of a restore is taken until it returns true."""
    time_us: int = 0
    """The cluster's time as of the latest snapshot."""
    index: int = 0
    """The last index of the latest snapshot."""
    has_steps: bool = False
    """Whether a snapshot is being restored into the state machine."""
    _steps: Iterator[None] | None = None
    _chunks: Iterator[bytes] | None = None
    _paused_index: int = 0
    """The index of the snapshot that waits for its log marker to be durable, or 0."""

    @property
    def is_active(self) -> bool:
        """Whether a snapshot or a backup is being restored, so that the state is incomplete."""
        return self.has_steps or self.replica.is_restoring

    @property
    def is_paused(self) -> bool:
        """Whether the restore is waiting for the snapshot's log marker to be durable."""
        return self._paused_index != 0

    def begin(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> None:
        """Begin a restore with its first step, which for most state machines is the only one.

        For an on-disk state machine, the first step is taken only after `marked`.

        Raises:
            RaftError: as `Replica.restore`.
        """
        self.drop()
        self.time_us, self.index = meta.time_us, meta.index
        self._steps, self._chunks = self.replica.restoring(meta, chunks), chunks
        self.has_steps = True
        if self.replica.is_on_disk:
            self.replica.check_snapshot(meta)
            self._paused_index = meta.index
        else:
            self._step()

    def begin_again(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> None:
        """Like `begin`, for a snapshot whose marker is durable, and whose restore has failed."""
        self.begin(meta, chunks)
        self.marked(meta.index)

    def marked(self, index: int) -> None:
        """Let the restore proceed if it waits for the now durable marker of snapshot `index`."""
        if self._paused_index == index:
            self._paused_index = 0

    def advance(self, deadline: float) -> bool:
        """Take a few steps, at most until `deadline`. Return whether the restore is complete.

        Raises:
            RaftError: as `Replica.restore`.
        """
        for _ in range(STEPS_AT_ONCE):
            if self._paused_index:
                return False
            if self._steps is None:
                return True
            self._step()
            if self.clock() >= deadline:
                break
        return self._steps is None

    def _step(self) -> None:
        if self._steps is not None and self.abandon() and next(self._steps, self) is self:
            self.drop()

    def drop(self) -> None:
        """Release the snapshot, abandoning its restore if that is unfinished."""
        chunks, self._steps, self._chunks, self._paused_index = self._chunks, None, None, 0
        self.has_steps = False
        close = getattr(chunks, "close", None)
        if close is not None:
            close()
