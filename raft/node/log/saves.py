"""Tracks the writes to storage until they are durable.

A *ticket* is the serial number of a write. Writes complete in order, so one ticket confirms all
earlier writes. The core and the storage count separately, because the storage also writes a record
for each completed snapshot. This module translates the storage's tickets into the core's.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

from attrs import Factory, define

from raft.core import outputs as out
from raft.node.context import NodeContext


@define(eq=False)
class Saves:
    """Submits writes to the storage in order, and tracks their completion.

    Attributes:
        save_count: the number of saves that the core has requested.
        entry_count: the total number of entries in those saves.
    """

    context: NodeContext
    save_count: int = 0
    entry_count: int = 0
    sizes: deque[float] = Factory(lambda: deque(maxlen=1 << 15))
    """The number of entries in each recent save, for metrics."""
    waiting: deque[tuple[int, int, Callable[[], None] | None]] = Factory(deque)
    """(storage ticket, core ticket or 0, callback) of each write in flight, in order."""
    _ticket: int = 0
    prepared: partial[bool] | None = None
    """The next save to submit: `IStorage.save` with every argument bound except `waits`."""

    def saved(self, ticket: int) -> int:
        """Complete the writes up to storage `ticket`, and return their last core ticket, or 0.

        Their callbacks are called. It does nothing once the node has stopped.
        """
        if not self.context.turns.is_open:
            return 0
        core_ticket = 0
        while self.waiting and self.waiting[0][0] <= ticket:
            _, asked, then = self.waiting.popleft()
            core_ticket = asked or core_ticket
            if then is not None:
                then()
        return core_ticket

    def mark(
        self, index: int, term: int, keep_log: bool, keep_from: int, then: Callable[[], None]
    ) -> None:
        """Write a snapshot marker to the log, and call `then` once it is durable.

        The marker says that a snapshot covers the log up to entry `index` of `term`. With
        `keep_log`, the entries from `keep_from` on stay in the log; otherwise none do.
        """
        ticket = self._next(then)
        self.context.storage.mark_snapshot(ticket, index, term, keep_log, keep_from)

    def install(
        self, restore: out.RestoreSnapshot, save: out.Save | None, then: Callable[[], None]
    ) -> None:
        """Write the marker of a received snapshot, after saving any new term from the same step.

        The snapshot's term may be newer than the saved one. A term must be durable before anything
        that belongs to it [RULES E1], or the log would be refused at the next start.
        """
        if save is not None and save.hard_state is not None:
            ticket = self._next(None)
            self.context.storage.save(ticket, save.hard_state, None, 0, 0, b"")
        self.mark(restore.index, restore.term, restore.keep_log, restore.index + 1, then)

    def _next(self, then: Callable[[], None] | None) -> int:
        self._ticket += 1
        self.waiting.append((self._ticket, 0, then))
        return self._ticket

    def save(self, save: out.Save, start: int, end: int, records: bytes) -> None:
        """Prepare the core's save for `submit`. `records` holds the entries [start, end)."""
        self.entry_count += end - start
        self.save_count += 1
        if end > start:
            self.sizes.append(end - start)
        ticket = self._ticket = self._ticket + 1
        self.waiting.append((ticket, save.ticket, None))
        self.prepared = partial(
            self.context.storage.save,
            ticket,
            save.hard_state,
            save.truncate_from,
            start,
            end,
            records,
        )

    def submit(self, waits: bool) -> int:
        """Submit the prepared save to the storage.

        Returns the core's ticket if the save is already durable, and 0 otherwise. It can be durable
        only if `waits` is true and no earlier write is in flight. The caller then reports it to the
        core in the same turn, so everything that the core acknowledges has been saved [RULES L1,
        L8, E1].
        """
        save = self.prepared
        self.prepared = None
        if save is None or not save(waits and len(self.waiting) == 1):
            return 0
        _, core_ticket, _ = self.waiting.pop()
        return core_ticket
