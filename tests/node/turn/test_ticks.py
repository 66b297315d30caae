"""Ticks wait for the clients that a slow call has held up, so that it costs no lease."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from zope.interface import implementer

import raft
from raft.codec import Codec
from raft.core import keepalives
from raft.machines.echo import Echo
from raft.node.turn import ticks
from raft.node.turn.ticks import GRACE_SECONDS, LONGEST_DELAY_SECONDS
from raft.testing import InProcessCluster
from tests.node.deployment import Adder


@implementer(raft.ITimedStateMachine)
class Metronome(Echo):
    """Wants a tick every 0.2 s. A command that is a number takes so many simulated seconds."""

    cluster: InProcessCluster
    tick_seconds = 0.0

    def __init__(self) -> None:
        super().__init__()
        self.ticks = [0.0]

    def apply(self, command: Any, context: Any) -> None:
        if command == "tick":
            self.ticks.append(context.time)
        else:
            self.cluster._network.now += command

    def wants_tick(self, time: float, date: float) -> bool:
        return time > self.ticks[-1] + 0.2

    def tick(self, date: float) -> str:
        if self.tick_seconds:
            self.cluster._network.now += self.tick_seconds
        return "tick"


def ticking(cluster: InProcessCluster) -> Metronome:
    machine = cluster.nodes[cluster.leader].replica.machine
    machine.cluster = cluster
    cluster.until(lambda: len(machine.ticks) > 2)
    return machine


@pytest.fixture
def alone() -> Iterator[InProcessCluster]:
    with InProcessCluster(Metronome, nodes=1) as cluster:
        yield cluster


def test_no_tick_is_appended_while_the_followers_are_busy_nor_just_after() -> None:
    with InProcessCluster(Metronome) as cluster:
        machine, leader = ticking(cluster), cluster.nodes[cluster.leader]
        followers = [node for node in cluster.nodes.values() if node is not leader]
        for node in followers:
            cluster.pause(node.id)
        began = leader.turn.log.encoding.now_us() / 1e6
        for _ in range(100):
            for node in followers:
                for send in keepalives.due(node.context.server, 0.0):
                    leader.turn.receive(node.id, send.message, b"", None)
            cluster.advance(0.05)
        cluster.heal()
        cluster.advance(2 * GRACE_SECONDS)
        assert cluster.leader == leader.id
        first = min(time for time in machine.ticks if time > began + 0.4)
        assert first >= began + 5 + 0.9 * GRACE_SECONDS


@pytest.mark.parametrize("seconds", [0.2, 2.0])
def test_slow_calls_without_a_break_delay_ticks_but_not_for_ever(alone, seconds: float) -> None:
    machine, node = ticking(alone), alone.nodes["n1"]
    for _ in range(2):
        alone.run(node.write(seconds))
    count, end = len(machine.ticks), alone.seconds + 2.5 * LONGEST_DELAY_SECONDS
    while alone.seconds < end:
        alone.run(node.write(seconds))
    assert len(machine.ticks) == count + 2


def test_a_tick_that_is_slow_to_make_is_appended_after_the_clients_had_their_time(alone) -> None:
    machine = ticking(alone)
    machine.tick_seconds, count = 2.0, len(machine.ticks)
    alone.until(lambda: len(machine.ticks) == count + 2, 20)
    assert machine.ticks[-1] - machine.ticks[-2] >= 2.0 + GRACE_SECONDS


class Lease(msgspec.Struct, tag=True): ...


class Expire(msgspec.Struct, tag=True): ...


@implementer(raft.ITimedStateMachine)
class NeverDone(Adder):
    codec = Codec(Lease | Expire)
    is_due = True

    def wants_tick(self, time: float, date: float) -> bool:
        return self.is_due

    def tick(self, date: float) -> Any:
        return Expire()


class LacksTheTick(NeverDone):
    codec = Codec(Lease)


def problems_of(cluster: InProcessCluster, id: str) -> dict[str, str]:
    return {each["kind"]: each["effect"] for each in cluster.nodes[id].status()["problems"]}


def test_every_node_reports_ticks_that_are_refused_until_none_is_due(logged_texts) -> None:
    with InProcessCluster(LacksTheTick) as cluster:
        cluster.advance(6)
        for id in cluster.nodes:
            assert "The codec must have the tick's type" in problems_of(cluster, id)["ticks"]
        assert sum("Each tick is refused" in each for each in logged_texts) == 1
        cluster.nodes[cluster.leader].replica.machine.is_due = False
        cluster.advance(3)
        assert not problems_of(cluster, cluster.leader)


def test_a_tick_that_stays_due_is_reported_and_not_slowed_down(monkeypatch) -> None:
    monkeypatch.setattr(ticks, "LONGEST_RUN_SECONDS", 0.2)
    with InProcessCluster(NeverDone) as cluster:
        cluster.advance(4)
        machine = cluster.nodes[cluster.leader].replica.machine
        before = machine.total
        cluster.advance(2)
        assert machine.total - before > 50
        assert "wants_tick() must return False" in problems_of(cluster, cluster.leader)["ticks"]
