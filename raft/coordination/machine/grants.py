"""Granting of locks and delivery of queue items, at the end of each entry.

This happens after the entry's releases and expiries, so nothing is granted to a lease that ends in
the same entry, and each token is new. One entry could enable a hundred thousand grants. Those
beyond `MOST_CHANGES` are left to later ticks, in the order of their names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from raft.coordination.machine import locks, queues
from raft.coordination.machine.state import Tables
from raft.machines.overlaid import POUR_KEYS
from raft.machines.sorted_keys import Blocks

Step = Callable[[Tables, str], bool]


def _kinds(state: Tables) -> tuple[tuple[set[str], Blocks[str], Step, Step], ...]:
    return (
        (state.stirred_locks, state.pending_locks, locks.may_grant, locks.grant),
        (state.stirred_queues, state.pending_queues, queues.may_deliver, queues.deliver),
    )


def settle(state: Tables) -> None:
    """Grant the locks and deliver the queue items that the current command has made available.

    Work beyond the entry's budget of changed rows is recorded as pending, for a later tick.
    """
    for stirred, pending, _, serve in _kinds(state):
        for name in sorted(stirred):
            if not serve(state, name):
                pending.add(name)
        stirred.clear()


def catch_up(state: Tables) -> None:
    """Grant the locks and deliver the queue items that earlier entries had to postpone.

    It stops when this entry has used up its own budget of changed rows.
    """
    for _, pending, _, serve in _kinds(state):
        while pending and serve(state, pending.first):
            pending.discard(pending.first)


def finding_pending(state: Tables) -> Iterator[None]:
    """Find the postponed lock grants and item deliveries in a freshly restored state, in steps."""
    for stirred, pending, is_possible, _ in _kinds(state):
        for number, name in enumerate(stirred, 1):
            if is_possible(state, name):
                pending.add(name)
            if number % POUR_KEYS == 0:
                yield
        stirred.clear()
