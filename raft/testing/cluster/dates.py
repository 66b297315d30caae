"""Lets `datetime.now()` and `time.time()` in a `Durable` class give the simulated date."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raft.internal_interfaces import IOutcomeMachine
from raft.node.service import RaftService
from raft.replica.machine import adapted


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
        travels.append(travel(commands.outside.wall_clock(), tick=False))
        travels[-1].start()
        begin(*arguments)

    def end_at_date() -> None:
        travels.pop().stop()
        end()

    def query_at_date(*arguments: object) -> object:
        with travel(commands.outside.wall_clock(), tick=False):
            return query(*arguments)

    commands.begin, commands.end, machine.new.query = begin_at_date, end_at_date, query_at_date


def trust_date(node: RaftService, simulated: Callable[[], float]) -> None:
    """Let a started node run timers by the `simulated` date, however far a test has moved it."""
    if (chain := node.replica.chain) is not None:
        vote = node.components.reports.clocks.vote
        chain.machine.use_clock_vote(lambda date: date <= simulated() or vote(date))
