"""The coordination machine of a `Durable` class, with the conditions and jobs of its commands."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from raft.coordination.machine import CoordinationMachine, checks, queues, transactions
from raft.coordination.machine.machine import _not_ready
from raft.coordination.machine.state import Queued, Tables
from raft.errors import CommandError
from raft.interfaces import Context, Value
from raft.objects.timers import CANCEL, RESUME, TIMER

JOB_OVERHEAD_BYTES: Final = 400
CHECKED_JOBS: Final = 20_000
MOST_JOBS: Final = 50_000
JOB_BYTES: Final = 16 << 20
"""The limits for the jobs of one command. Each node applies them at once."""


class _Tried(Exception):
    """Undoes a trial that has succeeded."""


def _operate(state: Tables, operations: list[Any]) -> None:
    for operation in operations:
        if transactions.OPERATIONS.call(state, operation) is False and operation[0] == "done":
            raise CommandError("no-lease", "the job is no longer this worker's")


def _try(state: Tables, operations: list[Any]) -> None:
    # The limits are checked at the end of `atomically`, which the outer call never reaches.
    state.atomically(_operate, operations)
    raise _Tried


class _Tables(Tables):
    # The coordination machine itself would need a new version for this.
    recovery_gap = 1 << 28


class Jobs(CoordinationMachine):
    """Applies the operations of one command, all or none, and delays the retries of its jobs."""

    _tables_class = _Tables

    def __init__(self) -> None:
        super().__init__()
        self.active_version = 2
        self._replaced_revision = 0

    def restoring(self, chunks: Iterator[bytes]) -> Iterator[None]:
        """See `IGradualStateMachine`."""
        self._replaced_revision = self._state.head.revision
        return super().restoring(chunks)

    def continue_revisions(self) -> None:
        """Stay above the revisions of the state that a backup has just replaced.

        Otherwise a wrong clock could make fencing tokens fall, and watches wait for ever.
        """
        head = self._state.head
        head.revision = max(head.revision, self._replaced_revision)

    @property
    def is_ready(self) -> bool:
        """Whether a tick has ended the pause that follows a restore or a recovery."""
        return self._state.head.is_ready

    def check(self, conditions: list[Any]) -> None:
        """Raise `CommandError` unless all conditions are true; change nothing."""
        # It is not ready after a restore or a recovery, which ends all leases.
        if not (self.is_ready and transactions.are_true(self._current, conditions)):
            raise CommandError("no-lease", "the lock or the job is no longer this caller's")

    def role_in_class(self, command: Any, role_of_call: Callable[[Any], str]) -> str:
        """Return the role that `command` needs. `role_of_call` decides for a call of the class."""
        verb = command[0] if type(command) is list and command else None
        if verb in (TIMER, CANCEL, RESUME):
            return "admin"
        # The schema may change before the command is applied, so this does not ask for it.
        is_call = verb is not None and (len(command) == 1 or type(command[1]) is dict)
        return role_of_call(command[:2]) if is_call and verb != "limits" else self.role_of(command)

    @property
    def size_bytes(self) -> int:
        """The size of the jobs and keys, as the quota counts it."""
        used = self._state.used
        return used["bytes"] + JOB_OVERHEAD_BYTES * (used["items"] + used["keys"])

    @property
    def is_held(self) -> bool:
        """Whether no job is delivered and no timer runs; see `raft.objects.durable.timers.hold`."""
        return self._state.is_held

    @is_held.setter
    def is_held(self, is_held: bool) -> None:
        state = self._state
        if state.is_held and not is_held:
            # Ticks then serve the workers that have been waiting.
            for queue in {queue for queue, _, _ in state.idle_takers}:
                state.pending_queues.add(queue)
        state.is_held = is_held

    def marks_of(self, item: int) -> bytes:
        """Return the marks of a job, if it has any."""
        note = self._state.notes.get(item)
        return b"" if note is None else note.marks

    def value_of(self, item: int) -> object:
        """Return the value of a job, or None."""
        row = self._state.items.get(item)
        return row and checks.decode(row.value)

    def pending_items(self, queues: Iterable[str]) -> dict[str, list[int]]:
        """Return the ids of the first jobs of each queue that are delayed, given or ready."""
        state, found = self._state, {each: list[int]() for each in queues}
        for each in state.agenda:
            row = state.items.get(each.key) if each.kind == "item" else None
            if row and row.queue in found and len(found[row.queue]) < CHECKED_JOBS:
                found[row.queue].append(each.key)
        for queue, ids in found.items():
            for ready in islice(state.ready_items.since(Queued(queue, 0)), CHECKED_JOBS):
                if ready.queue != queue:
                    break
                ids.append(ready.id)
        return found

    def try_out(self, operations: list[Any], index: int, time: float) -> None:
        """Raise `CommandError` if `operations` would be refused now; change nothing."""
        if not self.is_ready:
            raise _not_ready()
        state = self._current
        before = state.revision, state.time
        state.revision, state.time = index + state.head.base, time
        try:
            with suppress(_Tried):
                state.atomically(_try, operations)
        finally:
            state.revision, state.time = before
            state.stirred_locks.clear()
            state.stirred_queues.clear()

    def carry_out(
        self, conditions: list[Any] | None, operations: list[Any], context: Context
    ) -> None:
        """Apply the operations if the conditions are true, or else raise `CommandError`."""
        if not self.is_ready:
            raise _not_ready()
        if conditions is not None:
            self.check(conditions)
        if operations:
            self._change(_operate, operations, context)

    def apply_with_backoff(self, command: Value, context: Context, names: Container[str]) -> Value:
        """Apply `command`, with a growing delay after a failed attempt in one of these queues."""
        self._state.job_queues = names
        match command:
            case ["back", str(queue), int(item), token] | ["back", str(queue), int(item), token, 0]:
                if queue in names and (row := self._state.items.get(item)) is not None:
                    command = ["back", queue, item, token, queues.backoff_seconds(row.attempt)]
        return self.apply(command, context)
