"""The timers of a `Coordinated` class: four fields that share its undo log and snapshots.

The leader appends `["$timer", name]` for each timer that is due. So each has an entry of its own,
with its own `context.index`, and `raft skip` can name one that stops the nodes. The empty name
only records the time, after 10 s without a command.

Format, as the manual shows it:

The timers are four fields of the class:

    _raft_timers    name -> (the time at which it is due, the encoded command)
    _raft_agenda    (that time, name) -> None, for each timer that is not paused
    _raft_failing   name -> (how often its command has failed, the last error)
    _raft_offset    the seconds by which the cluster's time is ahead of these times; a restore
                    raises it, so that each timer keeps its remaining time

While the active schema has these fields, a snapshot of the coordination machine follows the
`["$end"]` of the class's snapshot.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Any, Final

import msgspec

from raft.errors import CommandError
from raft.objects.table import Table

MOST_TIMERS: Final = 2_000_000
RETRY_SECONDS: Final = 60.0
SKIPPED: Final = "Skipped"
"""The error of a timer whose entry was skipped. It is paused until an operator resumes it."""


class Timers:
    """The timers of one object. Only a command may change them."""

    def __init__(self, instance: Any) -> None:
        self._instance = instance
        self._timers: Table[str, tuple[float, bytes]] = instance._raft_timers
        self._agenda: Table[tuple[float, str], None] = instance._raft_agenda
        self._failing: Table[str, tuple[int, str]] = instance._raft_failing

    @property
    def _offset(self) -> float:
        return self._instance._raft_offset  # type: ignore[no-any-return]

    def postpone(self, seconds: float) -> None:
        """Postpone all timers, in constant time."""
        self._instance._raft_offset += seconds

    @property
    def counts(self) -> tuple[int, int]:
        """The number of all timers, and of those that are failing or paused."""
        return len(self._timers), len(self._failing)

    @property
    def first_due(self) -> float | None:
        """The cluster time at which the next timer that is not paused is due, or None."""
        return next(iter(self._agenda))[0] + self._offset if self._agenda else None

    def due_names(self, time: float, most: int) -> list[str]:
        """Return the names of up to `most` timers that are due at `time`, the earliest first."""
        due = takewhile(lambda key: key[0] + self._offset <= time, self._agenda)
        return [name for _, name in islice(due, most)]

    def due_command(self, name: object, time: float) -> Any:
        """Return a timer's decoded command, or None if the timer is absent, paused or not due."""
        found = self._timers.get(name) if isinstance(name, str) else None
        if found is None or found[0] + self._offset > time or (found[0], name) not in self._agenda:
            return None
        return msgspec.msgpack.decode(found[1])

    def start(self, name: str, due: float, command: bytes) -> None:
        """Add or replace a timer that runs the encoded `command` at the cluster time `due`.

        Raises `CommandError` if a new timer would exceed `MOST_TIMERS`.
        """
        if not self.cancel(name) and len(self._timers) >= MOST_TIMERS:
            raise CommandError("full", "timers of the class")
        due -= self._offset
        self._timers[name], self._agenda[due, name] = (due, command), None

    def cancel(self, name: str) -> bool:
        """Remove a timer, and return whether it existed."""
        if (found := self._timers.get(name)) is None:
            return False
        del self._timers[name]
        self._agenda.pop((found[0], name), None)
        if self._failing:
            self._failing.pop(name, None)
        return True

    def failed(self, name: str, error: str, time: float) -> None:
        """Count a failure of a timer's command, and schedule a retry.

        If the command was skipped, the timer is paused instead.
        """
        count, due = self._failing.get(name, (0, ""))[0] + 1, time + RETRY_SECONDS
        self.start(name, due, self._timers[name][1])
        self._failing[name] = count, error
        if error == SKIPPED:
            del self._agenda[self._timers[name][0], name]

    def resume(self, name: str, time: float) -> bool:
        """Make a failing or paused timer due at once, and return whether it was such a timer."""
        if name not in self._failing:
            return False
        self.start(name, time, self._timers[name][1])
        return True

    def listed(self, after: str | None, only_failing: bool) -> Iterator[list[Any]]:
        """Yield `[name, due time or None if paused, command, failures, error]`, by name."""
        for name, _ in (self._failing if only_failing else self._timers).range(after):
            if name != after:
                (due, command), (count, error) = (
                    self._timers[name],
                    self._failing.get(name, (0, "")),
                )
                is_paused = error == SKIPPED
                yield [
                    name,
                    None if is_paused else due + self._offset,
                    msgspec.msgpack.decode(command),
                    count,
                    error,
                ]
