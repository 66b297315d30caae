"""Grants and deliveries.

They follow all endings of an entry, so that none goes to a lease that ends there, and each token is
new. One entry could make a hundred thousand of them possible. Those beyond `MOST_CHANGES` are left
to ticks, in the order of their names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from raft.machines.coordination import locks, queues
from raft.machines.coordination.state import Tables
from raft.machines.overlaid import POUR_KEYS
from raft.machines.sorted_keys import Blocks

Step = Callable[[Tables, str], bool]


def _kinds(state: Tables) -> tuple[tuple[set[str], Blocks[str], Step, Step], ...]:
    return (
        (state.stirred_locks, state.pending_locks, locks.may_grant, locks.grant),
        (state.stirred_queues, state.pending_queues, queues.may_deliver, queues.deliver),
    )


def settle(state: Tables) -> None:
    """Grant and deliver what the command has made possible."""
    for stirred, pending, _, serve in _kinds(state):
        for name in sorted(stirred):
            if not serve(state, name):
                pending.add(name)
        stirred.clear()


def catch_up(state: Tables) -> None:
    """Go on with what earlier entries have left."""
    for _, pending, _, serve in _kinds(state):
        while pending and serve(state, pending.first):
            pending.discard(pending.first)


def finding_pending(state: Tables) -> Iterator[None]:
    """Find, in steps, what was left in a state that has just been restored."""
    for stirred, pending, is_possible, _ in _kinds(state):
        for number, name in enumerate(stirred, 1):
            if is_possible(state, name):
                pending.add(name)
            if number % POUR_KEYS == 0:
                yield
        stirred.clear()
