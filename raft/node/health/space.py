"""Measures the free space on a node's disk, and warns before the disk is full.

What the file system reports only causes a warning. Writes are refused only after an allocation has
failed [RULES D4], so a small disk, or a file system that reports wrong numbers, costs no service.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, Protocol

from attrs import define
from twisted.logger import Logger

from raft.node.context import NodeContext

_log = Logger()

LOW_SHARE: Final = 0.1
LOW_BYTES: Final = 1 << 30
"""Space is low if less than both this and `LOW_SHARE` of the disk is free."""
MARGIN: Final = 1.1
"""The warning ends only at this multiple of the threshold, so that it does not come and go."""


class _SnapshotSizes(Protocol):
    """The part of `SnapshotPolicy` from which the need for space follows."""

    size_bytes: int

    @property
    def period_bytes(self) -> int: ...


@define(eq=False)
class Space:
    """Watches the disk of the data directory.

    Attributes:
        is_low: whether so little space was free at the last `check` that an operator should act.
    """

    context: NodeContext
    policy: _SnapshotSizes
    is_low: bool = False

    def check(self) -> None:
        """Update `is_low`, and log a warning when the space has become low."""
        free_bytes, total_bytes = self.context.free_and_total_bytes
        if free_bytes is None or total_bytes is None:
            self.is_low = False
            return
        least_bytes = max(min(LOW_SHARE * total_bytes, LOW_BYTES), self._needed_bytes())
        was_low = self.is_low
        self.is_low = free_bytes < (least_bytes * MARGIN if was_low else least_bytes)
        if self.is_low and not was_low:
            _log.warn(
                "The disk of {id} has only {free:,} MiB free; enlarge it, or delete files outside "
                "the data directory",
                id=self.context.id,
                free=free_bytes >> 20,
            )

    def _needed_bytes(self) -> int:
        """Estimate the space for the log until the next snapshot, and for that snapshot."""
        server = self.context.server
        grown_bytes = server.log.size_bytes(server.snapshot_index + 1, server.log.last_index + 1)
        return max(0, self.policy.period_bytes - grown_bytes) + self.snapshot_bytes()

    def snapshot_bytes(self) -> int:
        """Estimate the size of the next snapshot."""
        replica = self.context.replica
        snapshot_bytes = replica.quota.used_bytes if replica.quota else self.policy.size_bytes
        if (database := replica.resolved.database) is not None:
            with suppress(OSError):
                snapshot_bytes = database.path.stat().st_size
        return snapshot_bytes
