"""Histories of a simulated cluster, with its leaders killed, through the linearizability checker.

Whole nodes but for sockets and files: the shell, the replica and the key-value machine, in
virtual time, with lost messages, crashes and restarts from what was saved.
"""

from __future__ import annotations

import random
from typing import Any

import pytest
from twisted.internet.defer import succeed

from raft.codec import PLAIN
from raft.core import outputs as out
from raft.machines.kv import KeyValueStore
from raft.testing.history import Recorder
from raft.testing.linearizability import Verdict, check
from tests.node.recording_client import Client
from tests.node.world import Node, Outcome, Wire, World, leader_of
from tests.tiers import ci_and_deep

SEEDS = range(40)
STEPS = 220


def run(seed: int) -> tuple[list[Any], int]:
    """Return the history of one seed's storm, and how many leaders were killed in it."""
    rng = random.Random(seed)
    world = World()
    wire = Wire(world)
    for id in "abc":
        Node(wire, id, "abc", machine=KeyValueStore(), snapshot_entries=30)
    leader_of(wire)
    recorder = Recorder(clock_ns=lambda: int(world.seconds() * 1e9))
    clients = [Client(name, recorder, rng) for name in "abcd"]
    kills = 0
    for _ in range(STEPS):
        for client in clients:
            client.act(wire)
        world.run(rng.choice([0.0, 0.001, 0.01, 0.05]))
        if rng.random() < 0.04:
            victims = [node for node in wire.nodes.values() if node.leads]
            for node in victims or [rng.choice(list(wire.nodes.values()))]:
                kills += node.context.server.role is out.Role.LEADER
                node.restarted(machine=KeyValueStore(), snapshot_entries=30)
        elif rng.random() < 0.03:
            wire.isolate(rng.choice(list(wire.nodes)))
        elif rng.random() < 0.1:
            wire.heal()
    wire.heal()
    world.run(6.0)
    history = recorder.close()
    for node in list(wire.nodes.values()):
        assert node.failures == []
        node.stop()
    return history, kills


@pytest.mark.slow
@pytest.mark.parametrize("seed", ci_and_deep(SEEDS, 5))
def test_the_history_of_a_simulated_cluster_is_linearizable(seed: int) -> None:
    """I18, sc-Q10: whatever leaders are killed, one order explains all that clients saw."""
    history, kills = run(seed)
    assert kills >= 1
    assert sum(operation.ok is True for operation in history) > 40
    report = check(history)
    assert report.verdict is Verdict.OK, report.text


@pytest.mark.slow
def test_the_checker_sees_a_read_that_skips_the_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    """D 6.4: with reads answered from whatever is applied, some seed is not linearizable."""

    def stale(node: Node, query: Any, timeout: float = 1.0) -> Outcome:
        code, encoded = node.replica.query(PLAIN.encode(query))
        assert not code
        return Outcome(succeed(PLAIN.decode_result(encoded)))

    monkeypatch.setattr(Node, "read", stale)
    verdicts = (check(run(seed)[0]).verdict for seed in SEEDS)
    assert Verdict.ILLEGAL in verdicts
