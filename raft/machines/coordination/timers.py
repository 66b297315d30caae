"""Timers. They run by a date that ticks bring from the leader's wall clock.

While there are timers the date never goes back, and gains at most an hour in a second. So the
outage of a day is made up in 24 seconds, and a clock that is wrong by years is noticed in time.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from raft.errors import CommandError
from raft.machines.coordination import checks
from raft.machines.coordination.rows import TimerRow
from raft.machines.coordination.state import Tables
from raft.machines.coordination.transactions import TIMED

STEP_SECONDS: Final = 3600.0


def schedule(state: Tables, name: str, at: float, every: int | None, operation: object) -> int:
    """Plan a `set`, `delete`, `add` or `put`; return the revision.

    It runs at the date `at`, in seconds since 1970, and then `every` whole seconds unless that is
    None. It replaces the timer of that name, and goes on with its runs if the dates are the same.
    """
    at = checks.seconds("at", at, 0, checks.LAST_DATE)
    if every is not None:
        checks.whole("every", every, 1, checks.LONGEST_SECONDS)
    _check_shape(state, operation)
    row = state.timers.get(checks.name(name))
    if row is None or every is None or (row.at, row.every) != (at, every):
        row = TimerRow(at, every, b"", at)
    state.timers.put(name, replace(row, operation=checks.value(state, operation)))
    return state.revision


def _check_shape(state: Tables, operation: object) -> None:
    """Try the operation and take it back: a mistake in it is told today, not at night."""

    def rehearse(state: Tables) -> None:
        TIMED.call(state, operation)
        raise CommandError("rehearsed")

    try:
        state.atomically(rehearse)
    except CommandError as error:
        if error.reason.startswith("bad-"):
            raise


def unschedule(state: Tables, name: str) -> bool:
    """Remove a timer; return whether it was there."""
    if state.timers.get(checks.name(name)) is None:
        return False
    state.timers.put(name, None)
    if not state.calendar:
        state.head.dated_at = None
    return True


def want_tick(state: Tables, time: float, date: float) -> bool:
    """Tell whether a timer is due, or the date must move."""
    head = state.head
    if head.dated_at is None:
        return True
    if date > head.date + STEP_SECONDS:
        return time - head.dated_at >= 1
    return state.calendar[0][0] <= max(date, head.date)


def run_due(state: Tables, date: float, most: int) -> int:
    """Move the date, and run up to `most` timers; return how many."""
    if not state.calendar or not _reach(state, date):
        return 0
    count = size = 0
    while state.calendar and count < most and size < checks.PAGE_BYTES:
        planned, name = state.calendar[0]
        if planned > state.head.date:
            break
        count, size = count + 1, size + len(state.timers[name].operation)
        _run(state, name)
    return count


def _reach(state: Tables, date: float) -> bool:
    """Move towards `date`; tell whether it is reached. Timers wait for that, and so run once."""
    head = state.head
    if head.dated_at is None:
        head.date = date
    elif date <= head.date + STEP_SECONDS or state.time - head.dated_at >= 1:
        head.date = max(head.date, min(date, head.date + STEP_SECONDS + state.time - head.dated_at))
    else:
        return False
    head.dated_at = state.time
    return head.date >= date


def _run(state: Tables, name: str) -> None:
    row, error = state.timers[name], ""
    missed = (state.head.date - row.planned) // row.every * row.every if row.every else 0
    date = state.timer_date = row.planned + missed
    try:
        state.atomically(TIMED.call, checks.decode(row.operation))
    except CommandError as refusal:
        error = f"{refusal.reason}: {refusal.detail}"
    state.timer_date = None
    if row.every or error:
        # A single run that was refused stays in the list, so that its error can be seen.
        planned = date + row.every if row.every else 2.0 * checks.LAST_DATE
        state.timers.put(name, replace(row, planned=planned, last=date, error=error))
    else:
        unschedule(state, name)


def listed(state: Tables, limit: int, after: str = "") -> list[list[Any]]:
    """Return a page of `[name, next, every, operation, last, error]`."""

    def told(name: str) -> list[Any]:
        row = state.timers[name]
        planned = row.planned if row.planned <= checks.LAST_DATE else None
        return [name, planned, row.every, checks.decode(row.operation), row.last, row.error]

    checks.name(after, 0)
    names = sorted(name for _, name in state.calendar.irange((0.0, "")) if name > after)
    return checks.page(limit, map(told, names))
