"""Applies the staged parts of a migration or a large command to a copy, as they arrive.

Their last entry then only exchanges tables. Storing a million rows would block reads for seconds.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from raft.objects.changes import KEPT_KEYS
from raft.objects.durable.state.store import FIELDS, TYPES, Store, Write

AGENDA: Final = "_raft_agenda"
_OWN: Final = ("_raft_", "$")
"""The beginnings of the names of txraft's own tables."""


def is_own(name: str, key: bytes) -> bool:
    """Return whether a row is of txraft, and not of the application."""
    return key.startswith(b"_raft_") if name == FIELDS else name.startswith(_OWN)


class Staging:
    """See `StagedState`."""

    def __init__(self, applied: Store) -> None:
        self.store = applied.fork()
        self.store.size_bytes = applied.size_bytes
        self.store.table_bytes = applied.table_bytes.copy()
        self.part_count = 0
        self._visible: deque[Write] = deque(maxlen=KEPT_KEYS)
        self._own: dict[str, Write] = {}

    def add(self, writes: list[Write]) -> None:
        """See `StagedState`."""
        self.store.apply(writes)
        self.part_count += 1
        for write in writes:
            name, key, row = write
            if not is_own(name, key):
                self._visible.append(write)
            elif name in (AGENDA, TYPES) and row is not None:
                self._own[name] = min(write, self._own.get(name, write))
            else:
                self._own[""] = write

    def summary(self) -> list[Write]:
        """Return a few writes that tell timers, types and observers as much as all of them."""
        return [*self._own.values(), *self._visible]
