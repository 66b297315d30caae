"""Saves on their way to the disk: their tickets, and what is to be done when they are durable.

Everything that must be ordered has a ticket of the storage; some of it has one of the core's too,
and some of it a callable that waits for it.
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
    """Gives the storage what is to be saved, in order.

    Attributes:
        save_count: how many saves of the core were given to the storage.
        entry_count: how many entries.
    """

    context: NodeContext
    save_count: int = 0
    entry_count: int = 0
    sizes: deque[float] = Factory(lambda: deque(maxlen=1 << 15))
    """The number of entries in each recent save, for metrics."""
    waiting: deque[tuple[int, int, Callable[[], None] | None]] = Factory(deque)
    """(storage's ticket, the core's ticket or 0, what to call), in order."""
    _ticket: int = 0
    prepared: partial[bool] | None = None
    """What is to be handed over: `IStorage.save`, with all but `waits`."""

    def saved(self, ticket: int) -> int:
        """Call what waits for the saves up to `ticket`; return the core's last ticket, or 0."""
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
        """Mark a snapshot in the log; call `then` once that is durable."""
        ticket = self._next(then)
        self.context.storage.mark_snapshot(ticket, index, term, keep_log, keep_from)

    def install(
        self, restore: out.RestoreSnapshot, save: out.Save | None, then: Callable[[], None]
    ) -> None:
        """Mark a received snapshot in the log; the term that the step learnt goes before it.

        The log may not know the snapshot's term yet, and nothing of a term may be durable before
        the term is [RULES E1]: such a log is refused at the next start.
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
        """Prepare what the core has changed; `records` are those of the entries [start, end)."""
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

    def transfer_leadership(self, waits: bool) -> int:
        """Give the storage what was prepared.

        Returns the core's ticket if it is durable already, which may be so only if it `waits`.
        Then nothing was before it, and the step that learns of it follows in the same turn: what
        it acknowledges is saved [RULES L1, L8, E1].
        """
        save, self.prepared = self.prepared, None
        if save is None or not save(waits and len(self.waiting) == 1):
            return 0
        _, core_ticket, _ = self.waiting.pop()
        return core_ticket
