"""Timers. They run by the date that each tick brings from the leader's wall clock.

A timer runs at most once for each of its dates, however that clock jumps. The tick also carries the
dates of cron timers, because hosts differ in their zone data and `apply` must not compute them.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice, takewhile
from typing import Annotated, Any, Final

import msgspec
from msgspec.structs import replace

from raft.coordination.machine import checks, values
from raft.coordination.machine.rows import NEVER, FinishedRow, TimerRow
from raft.coordination.machine.state import Tables
from raft.coordination.machine.transactions import TIMED
from raft.errors import CommandError

MOST_RUNS: Final = 250
RUN_BYTES: Final = 64 << 10
"""A tick stops running timers after `MOST_RUNS` of them, or after this many bytes of operations."""

MOST_FINISHED: Final = 100_000
"""The number of runs of one-shot timers that are remembered."""

MOST_SPANS: Final = 8

JUMP_SECONDS: Final = 60.0
"""A clock that differs by more than this from what a timer expects is considered to have jumped."""

RETRY_SECONDS: Final = 60.0
"""The backoff after a leader has failed to compute the dates of a cron timer."""

Date = Annotated[float, msgspec.Meta(ge=0, le=checks.LAST_DATE)]


class Plan(msgspec.Struct, array_like=True, frozen=True):
    """The dates that the leader computed for the cron timer `name`, as of its `revision`.

    Attributes:
        due: the date for which it runs in this tick, if any.
        following: its first date after the tick's date, if any.
        error: the reason why the dates could not be computed, or "".
    """

    name: str
    revision: int
    due: Date | None = None
    following: Date | None = None
    error: str = ""


def schedule(state: Tables, name: str, at: float, every: int | None, operation: object) -> int:
    """Schedule a `set`, `delete`, `add` or `put`, and return the revision.

    It runs at the date `at`, in seconds since 1970, and then at intervals of `every` seconds,
    unless that is None. It replaces any timer of the same name, and skips the dates for which that
    timer has already run.
    """
    at = checked_dates(at, every)
    dry_run(state, operation)
    old = state.timers.get(checks.name(name))
    if every is None and state.finished.get(_run_key(name, at)):
        unschedule(state, name)
        return state.revision
    # A clock that was once ahead must not prevent future dates from being scheduled.
    forgotten = min(state.head.forgotten, state.head.date)
    if every is None and at <= forgotten and (old is None or old.at != at):
        text = f"it is no longer known whether {name} ran at that date; give one after {forgotten}"
        raise CommandError("too-old", text)
    return _define(state, name, TimerRow(at, every, checks.value(state, operation), at))


def cron(
    state: Tables, name: str, expression: str, zone: str, at: float | None, operation: object
) -> int:
    """Schedule an operation like `schedule`, by a cron expression in an IANA time zone.

    The dates begin at `at`, or now if that is None. The leader computes them; if it cannot, the
    timer shows the error.
    """
    start = 0.0 if at is None else checked_dates(at, None)
    dry_run(state, operation)
    row = TimerRow(start, None, checks.value(state, operation), 0.0)
    row = replace(row, cron=checks.name(expression), zone=checks.name(zone))
    return _define(state, checks.name(name), row)


def _define(state: Tables, name: str, row: TimerRow) -> int:
    old = state.timers.get(name)
    if old is not None and row.repeats and old.dates == row.dates:
        row = replace(old, operation=row.operation)
    elif old is not None and old.repeats and row.repeats and state.version > 3:
        # Its dates may be changed back, as by the rollback of a release.
        row = replace(row, revision=state.revision, last=old.last, spans=_spans(old))
    elif old is not None and old.repeats and (spans := _spans(old)):
        _, last = spans[-1]
        row = replace(row, revision=state.revision, spans=((last, last),))
    else:
        row = replace(row, revision=state.revision)
    state.timers.put(name, row)
    return state.revision


def checked_dates(at: object, every: object) -> float:
    """Validate a timer's first date `at` and its interval `every`, and return the first date."""
    first = checks.seconds("at", at, 0, checks.LAST_DATE)
    if every is not None:
        checks.whole("every", every, 1, checks.LONGEST_SECONDS)
    return first


def dry_run(state: Tables, operation: object) -> None:
    """Run a timer's operation and undo it, so that a malformed one is refused in advance.

    Only refusals whose reason begins with `bad-` are raised. Others depend on the state, which may
    change.
    """

    def attempt(state: Tables) -> None:
        TIMED.call(state, operation)
        raise CommandError("rehearsed")

    try:
        state.atomically(attempt)
    except CommandError as error:
        if error.reason.startswith("bad-"):
            raise


def unschedule(state: Tables, name: str) -> bool:
    """Remove a timer, and return whether it existed."""
    if state.timers.get(checks.name(name)) is None:
        return False
    state.timers.put(name, None)
    if not state.calendar:
        state.head.dated_at = None
    return True


def are_due(state: Tables, date: float) -> bool:
    """Return whether any timer is due at `date`, or must be replanned as the clock was set back.

    The leader calls this after each command.
    """
    if state.calendar and state.calendar.first[0] <= date:
        return True
    return bool(state.plannings) and state.plannings.last[0] >= date + JUMP_SECONDS


def pending(state: Tables, date: float) -> Iterator[str]:
    """Yield the names of up to `MOST_RUNS` timers that a tick at `date` must handle.

    These are the timers that are due, and those whose next date was computed before the clock was
    set back.
    """
    due = takewhile(lambda entry: entry[0] <= date, state.calendar)
    set_back = state.plannings.since((date + JUMP_SECONDS, ""))
    return (name for _, name in islice(chain(due, set_back), MOST_RUNS))


def checked_plans(plans: object) -> dict[str, Plan]:
    """Validate the cron dates that a tick carries, and return them by the name of their timer."""
    try:
        if type(plans) is list and len(plans) <= MOST_RUNS:
            return {plan.name: plan for plan in msgspec.convert(plans, list[Plan])}
    except msgspec.ValidationError:
        pass
    shape = "[name, revision, due, following, error]"
    raise CommandError("bad-command", f"plans must be at most {MOST_RUNS} lists {shape}")


def run_due(state: Tables, date: float, plans: dict[str, Plan]) -> int:
    """Run the timers that are pending at `date`, and set their next dates; return their number.

    A cron timer is handled only if `plans` has current dates for it. Timers beyond the limits of
    one tick stay pending.
    """
    if not state.calendar or state.is_held:
        return 0
    head = state.head
    head.date = date if head.dated_at is None else max(head.date, date)
    head.dated_at = state.time
    count = size = 0
    for name in dict.fromkeys(pending(state, date)):
        row = state.timers[name]
        if row.every:
            latest = row.planned + (date - row.planned) // row.every * row.every
            due = latest if row.planned <= date else None
            _advance(state, name, date, due, max(row.at, latest + row.every))
        elif not row.cron:
            _finish(state, name)
        elif name in plans and plans[name].revision == row.revision:
            _apply_plan(state, date, plans[name])
        else:
            continue
        count, size = count + 1, size + len(row.operation)
        if size >= RUN_BYTES:
            break
    return count


def _apply_plan(state: Tables, date: float, plan: Plan) -> None:
    row = state.timers[plan.name]
    if plan.error:
        # Keep the planned date, so that a leader which can compute the dates still runs it.
        row = replace(row, error=plan.error, planned_on=date, retry=date + RETRY_SECONDS)
        state.timers.put(plan.name, row)
        return
    if row.retry:
        state.timers.put(plan.name, replace(row, error="", retry=0.0))
    _advance(state, plan.name, date, plan.due, plan.following or NEVER)


def _advance(state: Tables, name: str, date: float, due: float | None, following: float) -> None:
    row = state.timers[name]
    if due is not None and not _has_run(state, name, due):
        row = replace(row, error=perform(state, row, due), last=due, spans=_spans_with(row, due))
    state.timers.put(
        name, replace(row, planned=following, planned_on=date, revision=state.revision)
    )


def _finish(state: Tables, name: str) -> None:
    row = state.timers[name]
    if not _has_run(state, name, row.at) and (error := perform(state, row, row.at)):
        # A one-shot timer that was refused stays in the list, so that its error can be seen.
        state.timers.put(name, replace(row, planned=NEVER, last=row.at, error=error))
        return
    unschedule(state, name)
    state.finished.put(_run_key(name, row.at), FinishedRow(row.at))
    if state.finished_count > MOST_FINISHED:
        at, key = state.finished_dates.first
        state.finished.put(key, None)
        state.head.forgotten = max(state.head.forgotten, at)


def perform(state: Tables, row: TimerRow, date: float) -> str:
    """Run a timer's operation for `date`, and return the text of its refusal, or ""."""
    state.timer_date = date
    try:
        state.atomically(TIMED.call, checks.decode(row.operation))
    except CommandError as refusal:
        return f"{refusal.reason}: {refusal.detail}"
    finally:
        state.timer_date = None
    return ""


def _run_key(name: str, date: float) -> str:
    return f"{date!r} {name}"


def _has_run(state: Tables, name: str, date: float) -> bool:
    is_spanned = any(first <= date <= last for first, last in _spans(state.timers[name]))
    return is_spanned or state.finished.get(_run_key(name, date)) is not None


def _spans(row: TimerRow) -> tuple[tuple[float, float], ...]:
    # Version 1 kept only the last date.
    return row.spans or (() if row.last is None else ((0.0, row.last),))


def _spans_with(row: TimerRow, date: float) -> tuple[tuple[float, float], ...]:
    """Return the date ranges for which a timer has already run, with `date` added.

    Dates that a clock jump skipped are left out, so the timer can still run for them if the clock
    is set back.
    """
    before = [span for span in _spans(row) if span[0] < date]
    after = _spans(row)[len(before) :]
    first = before.pop()[0] if before and date - row.planned <= JUMP_SECONDS else date
    spans = [*before, (first, date), *after]
    if len(spans) > MOST_SPANS:
        spans[:2] = [(spans[0][0], spans[1][1])]
    return tuple(spans)


def listed(state: Tables, limit: int, after: str = "") -> list[list[Any]]:
    """Return up to `limit` rows `[name, next, every, operation, last, error]`, by timer name.

    `next` and `last` are the dates of the next and the last run, or None.

    For a cron timer, `every` is a dict of its `cron` and its `zone`.
    """

    def describe(name: str) -> list[Any]:
        row = state.timers[name]
        is_planned = row.planned <= checks.LAST_DATE and (row.planned or not row.cron)
        every = {"cron": row.cron, "zone": row.zone} if row.cron else row.every
        planned = row.planned if is_planned else None
        return [name, planned, every, row.operation, row.last, row.error]

    checks.name(after, 0)
    return values.page(limit, map(describe, state.timer_names.after(after)), 3)
