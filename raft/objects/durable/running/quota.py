"""Refuses the commands that would make the state too large for the nodes' memory.

Only the leader runs commands, so only it needs the quota, and the log does not have it.

This module enforces these rules:

A11  A command that would take the state past its quota fails. One that does not enlarge the state
    is always accepted. An automatic quota is above the size of any state that was written before
    the cluster had a quota.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from raft.errors import CommandError
from raft.objects.durable.queues.jobs import Jobs
from raft.objects.durable.rows.unit import Changed
from raft.objects.durable.state.store import FIELDS, Store, Write
from raft.objects.durable.values import pack, unpack
from raft.objects.table import MISSING

INHERITED: Final = b"_raft_inherited"
PASS_BYTES: Final = 2048
CURSOR_BYTES: Final = 100
"""The growth by the start of a pass, and by the next position of its cursor."""
CLEANUP_SHARE: Final = 1.05
"""The share of the quota that a clean-up may use, for its timer or a record of its deletions."""


@define(eq=False)
class Quota:
    """See `StateQuota`. `applied` returns the applied state."""

    applied: Callable[[], Store]
    coordination: Jobs
    quota_bytes: int = 0

    @property
    def used_bytes(self) -> int:
        """See `StateQuota`."""
        store = self.applied()
        return store.size_bytes + store.index_bytes + self.coordination.size_bytes

    @property
    def inherited_bytes(self) -> int:
        """See `StateQuota`."""
        row = self.applied()[FIELDS].get(INHERITED)
        return self.used_bytes if row is MISSING else int(unpack(row))

    def record_inherited(self, fork: Store) -> list[Write]:
        """Store the present size as the inherited one, unless there is one; return the writes."""
        if fork[FIELDS].get(INHERITED) is not MISSING:
            return []
        writes: list[Write] = [(FIELDS, INHERITED, pack(self.used_bytes))]
        fork.put(writes)
        return writes

    def check(self, fork: Store, growth_bytes: int, changed: list[Changed]) -> None:
        """Raise `CommandError` unless `fork` may grow by these changes [RULES A11]."""
        used_bytes = fork.size_bytes + self.coordination.size_bytes
        if fork.indexes:
            used_bytes += fork.index_bytes
        if growth_bytes <= 0 or not 0 < self.quota_bytes < used_bytes + growth_bytes:
            return
        rows = [row for field, _, _, row in changed if not field.name.startswith("_raft_")]
        # A schedule or a pass may be what makes room, however full the state is.
        is_declared = any(each[0].name in ("_raft_passes", "_raft_schedules") for each in changed)
        if changed and not rows and growth_bytes <= (PASS_BYTES if is_declared else CURSOR_BYTES):
            return
        is_cleanup = None in rows or (bool(changed) and not rows)
        if not is_cleanup or used_bytes + growth_bytes > CLEANUP_SHARE * self.quota_bytes:
            raise self.refusal(growth_bytes)

    @property
    def is_reached(self) -> bool:
        """Whether the applied state has no room left."""
        return 0 < self.quota_bytes <= self.used_bytes

    def refusal(self, growth_bytes: int = 0) -> CommandError:
        """Return the error for a command that does not fit."""
        growth = f" by adding {growth_bytes:,}" if growth_bytes else ""
        return CommandError(
            "full",
            f"the state has {self.used_bytes:,} bytes, {self.coordination.size_bytes:,} of them in "
            f"jobs and keys, and would grow past its quota of {self.quota_bytes:,}{growth}; "
            "delete some, or give every node more memory or a higher limits.quota_bytes",
        )
