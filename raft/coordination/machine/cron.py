"""The dates of cron timers. Only clients and the leader's tick compute them, never `apply`."""

from __future__ import annotations

import math
import time
from bisect import bisect_left
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from attrs import frozen

from raft.coordination.machine import checks, timers
from raft.coordination.machine.rows import TimerRow
from raft.coordination.machine.state import Tables
from raft.interfaces import Value

PLAN_SECONDS: Final = 0.01
"""The CPU time after which the leader stops computing cron dates for one tick."""

HORIZON_SECONDS: Final = 50 * 366 * 86_400
"""How far a search looks. It needs a limit, as an expression may match only skipped local times."""

NEAR_SECONDS: Final = 2 * 86_400
"""No zone changes its offset twice within this time, or by more than this."""

NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}

_EPOCH: Final = datetime.fromisoformat("1970-01-01")
_SECOND: Final = timedelta(seconds=1)


@frozen
class CronDates:
    """The dates of an expression in a zone, in seconds since 1970.

    cronsim is only given naive local times, with which each of its steps makes progress. With a
    time zone it loops forever if the last hour of a day is skipped, and misses dates after a change
    of half an hour. Here a local time is an integer: the date plus the zone's offset.
    """

    expression: str
    zone: ZoneInfo

    @classmethod
    def parse(cls, expression: str, zone: str) -> CronDates:
        """Parse an expression and a zone. Raise ValueError with the remedy if one is invalid."""
        if (nickname := expression.strip().lower()).startswith("@"):
            if nickname not in NICKNAMES:
                known = ", ".join(NICKNAMES)
                raise ValueError(f"cron is {expression!r}; give five fields, or one of {known}")
            expression = NICKNAMES[nickname]
        try:
            dates = cls(expression, ZoneInfo(zone))
        except (ZoneInfoNotFoundError, ValueError, OSError, TypeError, RecursionError) as error:
            text = f"zone is {zone!r}; give an IANA name that is known here, such as Europe/Berlin"
            raise ValueError(text) from error
        dates._matches(0, 1)
        return dates

    def after(self, date: float) -> float | None:
        """Return the first date after `date` that matches the cron expression, or None."""
        found = self._nearest(math.floor(date) + 1, 1)
        return None if found is None or found > checks.LAST_DATE else float(found)

    def until(self, date: float) -> float:
        """Return the last matching date at or before `date`, or minus infinity if there is none."""
        found = self._nearest(math.floor(date), -1)
        return -math.inf if found is None else float(found)

    def _nearest(self, start: int, direction: int) -> int | None:
        """Return the matching date nearest to `start`, searching forwards (1) or backwards (-1)."""
        minute, hour, *others = self.expression.split()
        if len(others) == 3 and not minute.startswith("*") and not hour.startswith("*"):
            return self._nearest_fixed(start, direction)
        return self._nearest_matching(start, direction)

    def _nearest_fixed(self, start: int, direction: int) -> int | None:
        """Search by Debian's rule for a fixed time: it runs once, when the clock reaches it."""
        offsets = self._offset(start), self._offset(start - NEAR_SECONDS)
        local = start + (min(offsets) if direction > 0 else max(offsets))
        dates = map(self._reached_at, self._matches(local, direction))
        return next((date for date in dates if (date - start) * direction >= 0), None)

    def _nearest_matching(self, start: int, direction: int) -> int | None:
        """Search for a date whose local time matches, in one period of equal offset at a time."""
        end = start + direction * HORIZON_SECONDS
        while (end - start) * direction > 0:
            offset = self._offset(start)
            local = next(self._matches(start + offset, direction), None)
            distance = HORIZON_SECONDS if local is None else abs(local - offset - start)
            near = start + direction * min(distance, NEAR_SECONDS)
            if self._offset(near) != offset:
                start = self._change(start, near)
            elif distance <= NEAR_SECONDS:
                return near
            else:
                # Changes that are far from both the start and the match have no effect on it.
                start += direction * max(distance - NEAR_SECONDS, NEAR_SECONDS)
        return None

    def _matches(self, local: int, direction: int) -> Iterator[int]:
        """Return the local times that match the expression, from `local` on in `direction` (1, -1).

        Raises ValueError if the expression is invalid.
        """
        # Every client imports this module, and few have cron timers.
        from cronsim import CronSim, CronSimError

        try:
            times = CronSim(self.expression, _EPOCH + (local - direction) * _SECOND, direction < 0)
        except (CronSimError, ValueError) as error:
            fields = "minute, hour, day of the month, month and day of the week"
            raise ValueError(f"cron is {self.expression!r} ({error}); give {fields}") from error
        return ((each - _EPOCH) // _SECOND for each in times)

    def _reached_at(self, local: int) -> int:
        """Return the first date at which the zone's clock shows `local` or a later time."""
        shown = (_EPOCH + local * _SECOND).replace(tzinfo=self.zone)
        first, second = (int(shown.replace(fold=fold).timestamp()) for fold in (0, 1))
        # The two are in reverse order if the time is skipped (PEP 495).
        return first if first <= second else self._change(second, first)

    def _change(self, start: int, end: int) -> int:
        """Return the first date from `start` towards `end` that has the UTC offset of `end`."""
        dates, offset = range(start, end, 1 if start < end else -1), self._offset(end)
        steps = bisect_left(dates, True, key=lambda date: self._offset(date) == offset)
        return start + steps * dates.step

    def _offset(self, date: int) -> int:
        shown = datetime.fromtimestamp(date, self.zone).replace(tzinfo=None)
        return (shown - _EPOCH) // _SECOND - date


def plans(state: Tables, date: float) -> list[Value]:
    """Compute the run dates of the cron timers that are pending at `date`, for the leader's tick.

    Each item is a `timers.Plan` as a list. Timers that exceed the time budget are left to a later
    tick.
    """
    found: list[Value] = []
    deadline = time.thread_time() + PLAN_SECONDS
    for name in timers.pending(state, date):
        row = state.timers[name]
        if row.cron:
            found.append([name, row.revision, *_plan(row, date)])
            if time.thread_time() >= deadline:
                break
    return found


def _plan(row: TimerRow, date: float) -> list[Value]:
    try:
        dates = CronDates.parse(row.cron, row.zone)
        following = dates.after(max(date, math.ceil(row.at) - 1))
        return [_due(row, dates, date, following), following]
    except Exception as error:
        # An error in one timer must not stop the tick, because ticks also expire leases.
        return [None, None, f"bad-cron: {error}"]


def _due(row: TimerRow, dates: CronDates, date: float, following: float | None) -> float | None:
    start = row.planned or row.at
    if not 0 < start <= date:
        return None
    latest = dates.until(date)
    if latest >= start:
        return latest
    if not row.planned:
        return None
    # An earlier leader planned a date that does not match in this leader's zone data. Treat it as
    # the nearer of this leader's dates, so that the run is neither lost nor repeated.
    is_past = following is None or start - latest <= following - start
    return start if is_past or dates.after(start - 1) == start else None
