"""Ticks: the leader's commands that expire things and run timers, which no other command does."""

from __future__ import annotations

from typing import Final

from msgspec.structs import astuple

from raft.coordination.machine import checks, grants, keys, leases, queues, timers
from raft.coordination.machine.state import Tables
from raft.coordination.machine.wall_clock import STEP_SECONDS

MOST_THINGS: Final = 1000
"""The most things that one tick expires, except that a lease is always expired as a whole."""

SILENCE_SECONDS: Final = 60.0


def is_wanted(state: Tables, time: float) -> bool:
    """Return whether the leader should append a tick at the cluster time `time`, timers aside.

    That is so after a restore, if grants were postponed, if something has expired, or if something
    may expire and no command has recorded the time for too long.
    """
    if not state.head.is_ready or state.pending_locks or state.pending_queues:
        return True
    if not state.agenda:
        return False
    # A new leader resumes cluster time from the last entry. If that entry is old, repeated
    # elections could keep an abandoned lease alive forever.
    silence = min(SILENCE_SECONDS, state.ttls.first[0] / 10) if state.ttls else SILENCE_SECONDS
    return state.agenda.first.at < time or time - state.head.time > silence


def timers_want_tick(state: Tables, date: float) -> bool:
    """Return whether the timers need a tick at the wall-clock time `date`.

    They do if one is pending, or if timers exist and the last tick's date is missing or over an
    hour old.
    """
    head = state.head
    if not state.calendar or state.is_held:
        return False
    return head.dated_at is None or date > head.date + STEP_SECONDS or timers.are_due(state, date)


def tick(state: Tables, date: float | None, plans: object = None) -> int:
    """Expire what is due and run timers; return the number of expiries and timers together.

    The leader appends this command. It also makes postponed grants, and completes the recovery
    after a restore.

    If `date` is None, no timer runs. `plans` has the dates that the leader computed for cron
    timers.
    """
    planned = {} if plans is None else timers.checked_plans(plans)
    if date is not None or not state.head.is_ready:
        date = checks.seconds("date", date, 0, checks.LAST_DATE)
    if date is not None and not state.head.is_ready:
        if not _end_leases(state):
            # Log indexes repeat after a restore, but the revision must not decrease.
            state.revision = state.head.revision
            return 0
        resume_after_restore(state, date)
    count = expire(state) + (0 if date is None else timers.run_due(state, date, planned))
    grants.catch_up(state)
    return count


def expire(state: Tables) -> int:
    """Expire the leases, keys, delays and deliveries that are due, and return their number.

    It stops at about `MOST_THINGS`. The keys and requests of an expired lease are counted too.
    """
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


def suspend_after_restore(state: Tables) -> None:
    """Start ending all leases after a restore. Commands are refused until ticks have finished."""
    _end_leases(state)
    state.undo.clear()
    state.head.is_ready, state.head.dated_at = False, None


def _end_leases(state: Tables) -> bool:
    """End as many leases as one entry's budget allows, and return whether none is left."""
    while state.lease_ids and not state.is_spent:
        leases.remove(state, state.lease_ids.first, counts=False)
    # No watch survives a restore, and nothing may be granted to the remaining leases.
    state.written.clear()
    state.stirred_locks.clear()
    state.stirred_queues.clear()
    return not state.lease_ids


def resume_after_restore(state: Tables, date: float) -> None:
    """Resume service after a restore, with revisions that start at the date in microseconds.

    Log indexes repeat after a restore, and a fencing token that is issued twice protects nothing.
    No cluster appends a million entries per second, so the new revisions exceed all tokens of the
    lost history.
    """
    head = state.head
    revision = int(date * 1_000_000)
    if revision < head.revision and (gap := state.recovery_gap):
        # This clock or an earlier one is wrong. Two restores of one backup must still differ.
        revision = head.revision + gap + (revision - head.revision) % gap
    revision = max(revision, head.revision + 1, state.revision)
    head.base += revision - state.revision
    head.cut = state.revision = revision
    head.is_ready = True
    state.topics.forget()
