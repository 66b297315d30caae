"""The commands that behave differently in version 1 of the coordination machine.

Logs and released nodes depend on every result here, and on the texts of refusals, which name the
verbs and their arguments. Smaller differences are handled wherever `Tables.version` is read.

In this version timers run by `Head.date`, which never decreases, and advances by at most one hour
per second.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from raft.coordination.machine import checks, queues, ticking, timers
from raft.coordination.machine.rows import NEVER, TimerRow
from raft.coordination.machine.state import Tables

STEP_SECONDS: Final = 3600.0
MOST_RUNS: Final = 1000
RUN_BYTES: Final = 1 << 20


def take(state: Tables, lease: int, queue: str, place: bytes, seconds: float) -> Any:
    """Request an item, without the reservations of version 2."""
    return queues.take(state, lease, queue, place, seconds)


def schedule(state: Tables, name: str, at: float, every: int | None, operation: object) -> int:
    """Schedule an operation, with the rules of version 1."""
    at = timers.checked_dates(at, every)
    timers.dry_run(state, operation)
    row = state.timers.get(checks.name(name))
    if row is None or every is None or (row.at, row.every) != (at, every):
        row = TimerRow(at, every, b"", at)
    state.timers.put(name, replace(row, operation=checks.value(state, operation)))
    return state.revision


def tick(state: Tables, date: float) -> int:
    """Expire what is due and run timers, by the rules of version 1; return their total number."""
    date = checks.seconds("date", date, 0, checks.LAST_DATE)
    if not state.head.is_ready:
        ticking.resume_after_restore(state, date)
    return ticking.expire(state) + _run_due(state, date)


def timers_want_tick(state: Tables, time: float, date: float) -> bool:
    """Return whether a timer is due, or the date that timers run by (`Head.date`) must advance."""
    head = state.head
    if not state.calendar or head.dated_at is None:
        return bool(state.calendar)
    if date > head.date + STEP_SECONDS:
        return time - head.dated_at >= 1
    return state.calendar.first[0] <= date


def _run_due(state: Tables, date: float) -> int:
    if not state.calendar or not _reach(state, date):
        return 0
    count = size = 0
    while state.calendar and count < MOST_RUNS and size < RUN_BYTES:
        planned, name = state.calendar.first
        if planned > state.head.date:
            break
        count, size = count + 1, size + len(state.timers[name].operation)
        _run(state, name)
    return count


def _reach(state: Tables, date: float) -> bool:
    """Advance `Head.date` towards `date`, and return whether it has arrived.

    Timers wait until it has, so that each runs only once for the dates that it missed.
    """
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
    row = state.timers[name]
    missed = (state.head.date - row.planned) // row.every * row.every if row.every else 0
    date = row.planned + missed
    error = timers.perform(state, row, date)
    if row.every or error:
        planned = date + row.every if row.every else NEVER
        state.timers.put(name, replace(row, planned=planned, last=date, error=error))
    else:
        timers.unschedule(state, name)
