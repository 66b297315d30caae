"""The coordination machine that shares the log of a class, and the routing of requests to it.

A call of the class is `[name]` or `[name, {arguments}]`. With `{"if": [...], "then": [...]}` as a
third element, it runs only if the conditions are true, and the operations are applied with it, as
in `commit`. Any other request that begins with a coordination verb goes to the coordination
machine.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from datetime import timedelta
from itertools import chain
from typing import Any, Final

from raft.errors import CommandError
from raft.machines.coordination import CoordinationMachine, checks, transactions
from raft.machines.coordination.machine import COMMANDS, QUERIES
from raft.machines.coordination.state import Tables
from raft.objects.timers import CANCEL, RESUME, TIMER

VERBS: Final = frozenset({*COMMANDS.functions, *QUERIES.functions})


def is_for_coordination(words: Any, calls: Collection[str]) -> bool:
    """Return whether a request is one of coordination, and not one of the class's `calls`."""
    if type(words) is not list or not words or type(verb := words[0]) is not str:
        return False
    if verb not in VERBS:
        return False
    return verb not in calls if len(words) == 1 else type(words[1]) is not dict or verb == "limits"


def checked_name(word: object) -> str:
    """Return the checked name of a timer or queue, which may be a member of a StrEnum."""
    try:
        return checks.name(str.__str__(word) if isinstance(word, str) else word)
    except UnicodeError:
        raise CommandError("bad-key", "a name must not have a lone surrogate") from None


def checked_seconds(name: str, given: object) -> float:
    """Return the checked delay of a timer or job."""
    if type(given) not in (int, float):
        remedy = "its total_seconds()" if isinstance(given, timedelta) else "an int or a float"
        raise CommandError("bad-value", f"{name} is a {type(given).__name__}; give {remedy}")
    return checks.seconds(name, given)


class _Tables(Tables):
    # The coordination machine itself would need a new version for this.
    recovery_gap = 1 << 28


class ClassCoordination(CoordinationMachine):
    """The coordination state machine, with the extra checks that a class needs."""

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


class BothViews:
    """The chunks of both snapshots. `close` releases coordination's view even if it is unread."""

    def __init__(self, first: Iterator[bytes], view: Any) -> None:
        self._chunks: Iterator[bytes] = chain(first, view)
        self.close: Callable[[], None] = view.close
        self._view = view

    def give_up(self) -> None:
        """Abandon the snapshot."""
        self._view.give_up()
        self._chunks = self._view

    def __iter__(self) -> BothViews:
        return self

    def __next__(self) -> bytes:
        return next(self._chunks)
