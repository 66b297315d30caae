"""What a leader has appended and not applied, and whether one more write would be answered in time.

Many clients that know nothing of each other can together ask for more than a cluster carries. Each
write would wait behind all others, beyond its time-out, and the cluster would work for clients
that have given up. So a leader refuses at once what would wait for more than half of its time:

- How fast the backlog is worked off is learnt from entries that wait for `LONG_SECONDS` or longer:
  the bytes that were worked off meanwhile, by their wait.
- A write is refused if the bytes that wait before it would take more than half of its time-out.
- As soon as entries wait for less, the rate counts as unknown, and nobody is refused.
- A time in which nothing is applied counts for `PAUSE_SECONDS` at most: a pause is no overload.

What is refused was never queued: it is definitely not applied.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final

from attrs import Factory, define

from raft.core.outputs import Role
from raft.errors import Overloaded
from raft.node.context import NodeContext
from raft.node.requests.writes import Writes
from raft.transport.overload import LONG_SECONDS, Admission

PAUSE_SECONDS: Final = 0.1
"""Less than `LONG_SECONDS`, so that a wait through one pause tells of no rate."""
MARK_SECONDS: Final = 0.02
"""The end of the log is marked so often at most: it bounds how many marks there are."""

Mark = tuple[int, int, float]
"""(the last index, the bytes that were not applied up to it, when that was)."""


@define(eq=False)
class Backlog:
    """Knows what waits for the machine of a leader, and nothing if another one leads.

    Attributes:
        admission: judges by the rate that is learnt here.
        waiting_bytes: of the entries that were not applied at the end of the last turn.
        is_watching: whether it must see every turn; otherwise a lone batch passes unseen.
    """

    context: NodeContext
    writes: Writes
    admission: Admission = Factory(Admission)
    waiting_bytes: int = 0
    is_watching: bool = False
    _applied: int = 0
    _marks: deque[Mark] = Factory(deque)
    _worked_seconds: float = 0.0
    """A clock that stands still during a pause: waits are measured by it."""
    _progressed_at: float = -math.inf

    def refusal(self, timeout_seconds: float, count: int = 1) -> Overloaded | None:
        """Return why `count` commands with so much time are refused, or None."""
        if not self.admission.is_known:
            return None
        ahead_bytes = self.waiting_bytes + self.writes.queued_bytes
        overloaded = self.admission.refusal(ahead_bytes, timeout_seconds)
        if overloaded is not None:
            self.writes.refused_count += count
        return overloaded

    def turned(self, now: float) -> None:
        """Look at what has been appended and applied in a turn that ends at `now`."""
        self._look(now)
        self.is_watching = bool(self._marks) or self.admission.is_known

    def _look(self, now: float) -> None:
        context, marks = self.context, self._marks
        log, last_applied = context.server.log, context.replica.last_applied
        if context.server.role is not Role.LEADER or context.settings.hold:
            marks.clear()
            self.admission.forget()
            return
        if not marks and last_applied == log.last_index:
            # Nothing waits, as nearly always: a turn pays for no more than this.
            self._applied, self.waiting_bytes = last_applied, 0
            return
        if marks and last_applied > self._applied:
            self._worked_seconds, self._progressed_at = self._seconds(now), now
            self._learn(last_applied)
        self._applied = last_applied
        self.waiting_bytes = log.size_bytes(last_applied + 1, log.last_index + 1)
        if not marks:
            self._progressed_at = now
        if self.waiting_bytes and (not marks or self._seconds(now) >= marks[-1][2] + MARK_SECONDS):
            marks.append((log.last_index, self.waiting_bytes, self._seconds(now)))

    def _seconds(self, now: float) -> float:
        return self._worked_seconds + min(now - self._progressed_at, PAUSE_SECONDS)

    def _learn(self, last_applied: int) -> None:
        marks, seconds = self._marks, self._worked_seconds
        passed: Mark | None = None
        while marks and marks[0][0] <= last_applied:
            passed = marks.popleft()
        if passed is not None:
            _, size_bytes, begun = passed
            self.admission.learn(size_bytes, begun, seconds)
        elif seconds - marks[0][2] >= LONG_SECONDS:
            # Under a sudden load there is much up to the first mark; a part of it tells as much.
            index, size_bytes, begun = marks[0]
            rest_bytes = self.context.server.log.size_bytes(last_applied + 1, index + 1)
            # Sizes within a run are estimates, which a large entry behind the mark changes.
            if size_bytes > rest_bytes:
                self.admission.learn(size_bytes - rest_bytes, begun, seconds)
