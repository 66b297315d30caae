"""A single timer for all deadlines of a node, which is rescheduled as rarely as possible."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from attrs import define

LATE_SECONDS = 0.05
"""A longer delay means that the process has stalled, so it reads its sockets before timing out."""


@define(eq=False)
class Alarm:
    """Calls `ring` at, or soon after, the deadline that was set last.

    Postponing the deadline costs only an assignment: the timer fires at the old time, finds that it
    is too early, and is scheduled again. This matters because every message from the leader
    postpones the election deadline. `Turn` creates it, and sets `ring` to take a turn.
    """

    reactor: Any
    clock: Callable[[], float]
    ring: Callable[[], None]
    stalled: Callable[[float], object]
    """Called with the timer's delay in seconds whenever the process has stalled."""
    deadline: float = math.inf
    """The monotonic time at which to call `ring`, or infinity if no deadline is set."""
    most_late: float = 0.0
    """The timer's longest delay in seconds since the reader of this value last reset it to 0."""
    _call: Any = None
    _call_at: float = math.inf

    def set(self, deadline: float) -> None:
        """Replace the current deadline with `deadline`, in monotonic seconds."""
        self.deadline = deadline
        if self._call is not None:
            if deadline >= self._call_at:
                return
            self._disarm()
        if deadline < math.inf:
            self._call_at = deadline
            seconds = max(0.0, deadline - self.clock())
            self._call = self.reactor.callLater(seconds, self._fire, False)

    def cancel(self) -> None:
        """Clear the deadline and cancel the timer."""
        self.deadline = math.inf
        self._disarm()

    def _disarm(self) -> None:
        call = self._call
        self._call = None
        self._call_at = math.inf
        if call is not None:
            call.cancel()

    def _fire(self, drained: bool) -> None:
        now, planned = self.clock(), self._call_at
        self._call = None
        self._call_at = math.inf
        if now - planned > self.most_late:
            self.most_late = now - planned
        if now - planned > LATE_SECONDS:
            self.stalled(now - planned)
        if now < self.deadline:
            self.set(self.deadline)
        elif now - planned > LATE_SECONDS and not drained:
            # The process has stalled. Read the sockets first, because the leader's heartbeat may
            # have arrived in the meantime.
            self._call_at = now
            self._call = self.reactor.callLater(0, self._fire, True)
        else:
            self.deadline = math.inf
            self.ring()
