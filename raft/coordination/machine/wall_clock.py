"""The leader's check of its own wall clock. No replicated state depends on it.

If the clock is far ahead of the timers' date, either it is wrong or the cluster was down. The
leader waits one second for each hour of the difference before it trusts the clock. An outage of a
day therefore delays timers by 24 seconds, and a clock that is wrong by years can be corrected
before it has any effect.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define
from twisted.logger import Logger

_log = Logger()

STEP_SECONDS: Final = 3600.0
"""How far ahead a clock is trusted at once, and the longest gap between ticks if timers exist."""

WARN_SECONDS: Final = 60.0

LOOK_SECONDS: Final = 5.0
"""The most time that counts between two checks, since another node may have led in between."""


@define(eq=False)
class WallClockCheck:
    """Detects a wall clock that is far ahead, and tracks how long this node has led with it.

    Each `last` is the timers' date, or None if they have none yet.
    """

    _waited_seconds: float = 0.0
    _ahead_at: float | None = None
    _warned_at: float = -math.inf

    def observe(self, last: float | None, time: float, date: float) -> None:
        """Check the wall clock's `date`, read at the cluster time `time`, against the timers' date.

        While the clock is over an hour ahead, the elapsed time counts towards trusting it. A
        difference of over two hours is logged.
        """
        ahead = _ahead_seconds(last, date)
        if ahead <= STEP_SECONDS:
            self._waited_seconds, self._ahead_at = 0.0, None
        else:
            if self._ahead_at is not None:
                self._waited_seconds += min(abs(time - self._ahead_at), LOOK_SECONDS)
            self._ahead_at = time
        if abs(ahead) > 2 * STEP_SECONDS:
            self._warn(time, ahead)

    def trusts(self, last: float | None, date: float) -> bool:
        """Return whether timers may run by the wall-clock time `date`.

        A date up to an hour ahead of the timers' date is trusted, plus an hour for each second that
        this leader has waited.
        """
        return _ahead_seconds(last, date) <= STEP_SECONDS * (1 + self._waited_seconds)

    def _warn(self, time: float, ahead: float) -> None:
        if abs(time - self._warned_at) <= (WARN_SECONDS if ahead > 0 else STEP_SECONDS):
            return
        self._warned_at = time
        if ahead > 0:
            _log.warn(
                "Timers wait: this node's clock is {hours:.0f} hours ahead of their date. "
                "Check the clock, unless the cluster was down for that long",
                hours=ahead / 3600,
            )
        else:
            _log.warn(
                "This node's clock is {hours:.0f} hours behind a date by which timers have run. "
                "Check the clock, unless it was corrected since",
                hours=-ahead / 3600,
            )


def _ahead_seconds(last: float | None, date: float) -> float:
    return 0.0 if last is None else date - last
