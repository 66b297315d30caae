"""The dates of cron timers. Only clients and the leader's tick compute them, never `apply`."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from datetime import datetime
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from attrs import frozen

from raft.interfaces import Value
from raft.machines.coordination import checks, timers
from raft.machines.coordination.rows import TimerRow
from raft.machines.coordination.state import Tables

PLAN_SECONDS: Final = 0.01
"""A tick gets no further plans after this much processor time."""


@frozen
class CronDates:
    """The dates of an expression in a zone, in seconds since 1970."""

    expression: str
    zone: ZoneInfo

    @classmethod
    def parse(cls, expression: str, zone: str) -> CronDates:
        """Raise ValueError, with the remedy, for a bad expression or a zone that is unknown."""
        try:
            dates = cls(expression, ZoneInfo(zone))
        except (ZoneInfoNotFoundError, ValueError, OSError) as error:
            text = f"zone is {zone!r}; give an IANA name that is known here, such as Europe/Berlin"
            raise ValueError(text) from error
        dates._walk(0)
        return dates

    def _walk(self, date: float, reverse: bool = False) -> Iterator[datetime]:
        # Every client imports this module, and few have cron timers.
        from cronsim import CronSim, CronSimError

        try:
            return CronSim(self.expression, datetime.fromtimestamp(date, self.zone), reverse)
        except (CronSimError, ValueError) as error:
            fields = "minute, hour, day of the month, month and day of the week"
            raise ValueError(f"cron is {self.expression!r} ({error}); give {fields}") from error

    def after(self, date: float) -> float | None:
        """Return the first date after `date`, or None if there is none."""
        # In the hour that is repeated when summer time ends, the walk begins in the past.
        dates = (each.timestamp() for each in self._walk(math.floor(date)))
        found = next((each for each in dates if each > date), math.inf)
        return found if found <= checks.LAST_DATE else None

    def until(self, date: float) -> float:
        """Return the last date up to `date`, or minus infinity if there is none."""
        dates = (each.timestamp() for each in self._walk(math.floor(date) + 1, reverse=True))
        return next((each for each in dates if each <= date), -math.inf)


def plans(state: Tables, date: float) -> list[Value]:
    """Return the plans for a tick at `date`, as `timers.Plan` reads them."""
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
        # Whatever is wrong with one timer, the tick must go on: leases end by it.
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
    # An earlier leader planned a date that this one's zone data does not have. It stands for the
    # nearer of this one's dates, so that the run is neither lost nor repeated.
    is_past = following is None or start - latest <= following - start
    return start if is_past or dates.after(start - 1) == start else None
