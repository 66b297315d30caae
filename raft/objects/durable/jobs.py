"""The coordination machine of a `Durable` class, with the conditions and jobs of its commands."""

from __future__ import annotations

from typing import Any

from raft.interfaces import Context
from raft.machines.coordination import transactions
from raft.machines.coordination.machine import _not_ready
from raft.machines.coordination.state import Tables
from raft.objects.coordination import ClassCoordination


class _Tried(Exception):
    """Undoes a trial that has succeeded."""


class Jobs(ClassCoordination):
    """Applies any number of operations of one command, all or none."""

    def _runs(self, operations: list[Any]) -> list[list[Any]]:
        most = self._state.head.limits["operations"]
        return [operations[at : at + most] for at in range(0, len(operations), most)]

    def try_out(self, operations: list[Any], index: int, time: float) -> None:
        """Raise `CommandError` if `operations` would be refused now; change nothing."""
        state = self._current
        if not self.is_ready:
            raise _not_ready()
        before = state.revision, state.time
        state.revision, state.time = index + state.head.base, time

        def tried(state: Tables) -> None:
            for run in self._runs(operations):
                state.atomically(transactions.commit, [], run)
            raise _Tried

        try:
            state.atomically(tried)
        except _Tried:
            pass
        finally:
            state.revision, state.time = before
            state.stirred_locks.clear()
            state.stirred_queues.clear()

    def carry_out(
        self, conditions: list[Any] | None, operations: list[Any], context: Context
    ) -> None:
        """Apply the operations if the conditions are true, or else raise `CommandError`."""
        if conditions is not None:
            self.check(conditions)
        if len(runs := self._runs(operations)) > 1:
            self.try_out(operations, context.index, context.time)
        for run in runs:
            self.apply(["commit", [], run], context)
