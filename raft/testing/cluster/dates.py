"""Lets `datetime.now()` and `time.time()` in a `Durable` class give the simulated date."""

from __future__ import annotations

import datetime
import sys
import time
from collections.abc import Callable
from typing import Any, Final

from attrs import define

from raft.errors import BadConfiguration
from raft.internal_interfaces import IOutcomeMachine
from raft.node.service import RaftService
from raft.replica.machine import adapted
from raft.runtime.clock import elapsed_seconds

TOLERANCE_SECONDS: Final = 0.001


def refuse_freezegun() -> None:
    """Raise `BadConfiguration` under freezegun, which replaces the classes that rows store."""
    if datetime.datetime.__module__.startswith("freezegun"):
        raise BadConfiguration(
            "a Durable class cannot run while freezegun is active; set the cluster's `date`, or "
            "use time_machine.travel()"
        )


@define
class Travels:
    """Notices when a test begins, moves or ends a travel of time-machine."""

    _date: float | None = None
    _offsets: tuple[float, float] = (0.0, 0.0)
    """The bounds of how far that date was ahead of the monotonic clock."""

    def new_date(self) -> float | None:
        """Return the test's date if the test has moved it since the last call."""
        module, last, (low, high) = sys.modules.get("time_machine"), self._date, self._offsets
        if module is None or not module.escape_hatch.is_travelling():
            self._date = None
            return None if last is None else time.time()
        before, date, after = elapsed_seconds(), time.time(), elapsed_seconds()
        self._date = date
        self._offsets = date - after - TOLERANCE_SECONDS, date - before + TOLERANCE_SECONDS
        is_ticking = last is not None and date - after <= high and date - before >= low
        return None if date == last or is_ticking else date


def simulate_date(instance: object) -> None:
    """Patch the wall clock while the commands and queries of `instance` run, if it is `Durable`."""
    machine: Any = IOutcomeMachine(adapted(instance), None)
    if machine is None:
        return
    # It imports pytest if that is installed, which the nodes of other tests do not need.
    from time_machine import travel

    commands, travels = machine.commands, []
    begin, end, query = commands.begin, commands.end, machine.new.query

    def begin_at_date(*arguments: object) -> None:
        travels.append(travel(commands.api.outside.wall_clock(), tick=False))
        travels[-1].start()
        begin(*arguments)

    def end_at_date() -> None:
        travels.pop().stop()
        end()

    def query_at_date(*arguments: object) -> object:
        with travel(commands.api.outside.wall_clock(), tick=False):
            return query(*arguments)

    commands.begin, commands.end, machine.new.query = begin_at_date, end_at_date, query_at_date


def trust_date(node: RaftService, simulated: Callable[[], float]) -> None:
    """Let a started node run timers by the `simulated` date, however far a test has moved it."""
    if (chain := node.replica.chain) is not None:
        vote = node.components.reports.clocks.vote
        chain.machine.use_clock_vote(lambda date: date <= simulated() or vote(date))
