"""A leader that ticks a coordination machine by hand."""

from __future__ import annotations

from typing import Any

from raft.coordination import CoordinationMachine
from raft.replica.machine import CommandContext

START, HOUR, DAY = 1_800_000_000, 3600, 86_400

JOB = ["put", "jobs", None]


class Leader:
    """Drives a machine as a leader does. Its wall clock is `error` seconds ahead."""

    def __init__(self, version: int = 2, start: float = START) -> None:
        self.machine = CoordinationMachine()
        self.machine.active_version = version
        self.start, self.error, self.index, self.time = start, 0.0, 0, 0.0

    def apply(self, *command: Any) -> Any:
        self.index += 1
        context = CommandContext(b"", self.index, 1, int(self.time * 1e6))
        return self.machine.apply(list(command), context)

    def lead(self, seconds: float, step: float = 1.0) -> None:
        for _ in range(round(seconds / step)):
            self.time += step
            date = self.start + self.time + self.error
            if self.machine.wants_tick(self.time, date):
                self.apply(*self.machine.tick(date))

    def restart(self) -> None:
        old, self.machine = self.machine, CoordinationMachine()
        self.machine.active_version = old.active_version
        self.machine.restore(old.snapshot())

    @property
    def runs(self) -> list[float]:
        """The date of each run of `JOB`."""
        items = self.machine._state.items
        return [row.date for id in range(2 * self.index + 999) if (row := items.get(id))]

    def listed(self) -> list[Any]:
        return self.machine.query(["timers", 1000])

    def each_minute(self, kind: str) -> None:
        dates = [START, 60] if kind == "schedule" else ["* * * * *", "Europe/Berlin", START]
        self.apply(kind, "minutes", *dates, JOB)
