"""Ticks: only they end what is over and start what is due. Other commands pay nothing for that."""

from __future__ import annotations

from typing import Final

from msgspec.structs import astuple

from raft.machines.coordination import checks, grants, keys, leases, queues, timers
from raft.machines.coordination.state import Tables
from raft.machines.coordination.wall_clock import STEP_SECONDS

MOST_THINGS: Final = 1000
"""What one tick ends; but always a whole lease."""

SILENCE_SECONDS: Final = 60.0


def is_wanted(state: Tables, time: float) -> bool:
    """Tell whether a tick would do something, apart from timers."""
    if not state.head.is_ready or state.pending_locks or state.pending_queues:
        return True
    if not state.agenda:
        return False
    # A new leader goes on from the time of the last entry. If that is old, elections could keep an
    # abandoned lease alive for ever.
    silence = min(SILENCE_SECONDS, state.ttls.first[0] / 10) if state.ttls else SILENCE_SECONDS
    return state.agenda.first.at < time or time - state.head.time > silence


def timers_want_tick(state: Tables, date: float) -> bool:
    """Tell whether a timer is pending, or the date by which clocks are checked is old."""
    head = state.head
    if not state.calendar:
        return False
    return head.dated_at is None or date > head.date + STEP_SECONDS or timers.are_due(state, date)


def tick(state: Tables, date: float | None, plans: object = None) -> int:
    """End what is over and run timers; return how many things. The leader appends it.

    With the `date` None no timer runs. `plans` has the dates of cron timers.
    """
    planned = {} if plans is None else timers.checked_plans(plans)
    if date is not None or not state.head.is_ready:
        date = checks.seconds("date", date, 0, checks.LAST_DATE)
    if date is not None and not state.head.is_ready:
        if not _end_leases(state):
            # Indexes repeat after a cut, and the revision must not go back.
            state.revision = state.head.revision
            return 0
        begin_life(state, date)
    count = expire(state) + (0 if date is None else timers.run_due(state, date, planned))
    grants.catch_up(state)
    return count


def expire(state: Tables) -> int:
    """End the leases, keys, delays and deliveries whose time is over; return how many things."""
    count = 0
    while state.agenda and state.agenda.first.at < state.time and count < MOST_THINGS:
        _, kind, key = astuple(state.agenda.first)
        count += 1
        if kind == "lease":
            count += len(state.owned.get(key, ()))
            leases.remove(state, key, counts=True)
        elif kind == "key":
            keys.delete(state, key)
        else:
            queues.take_back(state, key)
    return count


def end_life(state: Tables) -> None:
    """End all leases after a cut of the history. Commands are refused until ticks have finished."""
    _end_leases(state)
    state.undo.clear()
    state.head.is_ready, state.head.dated_at = False, None


def _end_leases(state: Tables) -> bool:
    """End as many leases as one entry may; tell whether none is left."""
    while state.lease_ids and not state.is_spent:
        leases.remove(state, state.lease_ids.first, counts=False)
    # No watch goes on, and nothing is granted to the leases that are left.
    state.written.clear()
    state.stirred_locks.clear()
    state.stirred_queues.clear()
    return not state.lease_ids


def begin_life(state: Tables, date: float) -> None:
    """Let revisions go on from the date in microseconds.

    Indexes repeat after a cut, and a token that is given twice fences nothing. No cluster appends
    a million entries a second, so this is above all tokens of the lost history.
    """
    head = state.head
    revision = max(int(date * 1_000_000), head.revision + 1, state.revision)
    head.base += revision - state.revision
    head.cut = state.revision = revision
    head.is_ready = True
    state.topics.forget()
