"""Bursts of single commands by two doors, while leaders change, links break and machines stall.

What must hold for each caller, however its command was joined with others and cut from them again:
its own result, or an error that is true.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from raft.codec import PLAIN
from raft.core.server import Options
from raft.errors import OutcomeUnknown, RaftError, Timeout
from raft.node.frontend.joined_boxes import JoinedCommands
from raft.transport.arguments import unpack_results
from tests.node.world import Node, cluster, leader_of

SEEDS = 12
STEPS = 40


class Storm:
    """One run: what a seed draws, and what every caller was told, by its number."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        # Messages of two entries: a batch is on its way in parts.
        self.world, self.wire, _ = cluster(3, options=Options(max_append_entries=2))
        self.desks = {id: node.client_requests() for id, node in self.wire.nodes.items()}
        for node in self.wire.nodes.values():
            node.machine.on_apply = self.stall
        self.told: dict[int, Any] = {}
        self.doors: dict[tuple[str, bool], list[int]] = {}
        self.number = 0

    def stall(self) -> None:
        if self.rng.random() < 0.01:
            self.world.rightNow += self.rng.choice([0.006, 0.3, 0.8])

    def step(self) -> None:
        nodes = list(self.wire.nodes.values())
        leaders = [node for node in nodes if node.context.server.leader_id == node.id]
        match self.rng.randrange(8):
            case 0 | 1 if leaders:
                self.write(self.rng.choice(leaders))
                self.world.run(self.rng.choice([0.0, 0.002, 0.01]))
                self.wire.isolate(self.rng.choice(leaders).id)
            case 2 | 3:
                self.wire.heal()
            case _:
                self.write(self.rng.choice(leaders or nodes))
        self.world.run(self.rng.uniform(0.0, 0.3))

    def write(self, node: Node) -> None:
        """Write some commands, one by one, by the door for clients or by that for this process."""
        by_desk = self.rng.random() < 0.5
        for _ in range(self.rng.randrange(1, 12)):
            self.number += 1
            self.doors.setdefault((node.id, by_desk), []).append(self.number)
            command = ["add", self.number]
            if by_desk:
                answer = self.answer(self.number)
                self.desks[node.id].write_batch([PLAIN.encode(command)], 0.5, answer)
            else:
                told = self.answer(self.number)
                node.writes.write(command, 0.5).addCallbacks(
                    told, lambda failure, told=told: told(failure.value)
                )

    def answer(self, number: int) -> Any:
        def take(found: Any) -> None:
            assert number not in self.told
            self.told[number] = unpack_results(found)[0] if isinstance(found, bytes) else found

        return take

    def end(self) -> Counter[str]:
        """Heal; hold what was told to what all machines have; return what was seen."""
        self.wire.heal()
        self.world.run(3.0)
        leader = leader_of(self.wire)
        last = leader.write(["add", 0])
        self.world.run(2.0, lambda: last.fired)
        self.world.run(0.5)
        (applied,) = {
            tuple(n for _, n in node.machine.applied) for node in self.wire.nodes.values()
        }
        assert len(set(applied)) == len(applied)
        assert set(self.told) == set(range(1, self.number + 1))
        for numbers in self.doors.values():
            there = [number for number in applied if number in numbers]
            assert there == sorted(there)
        seen: Counter[str] = Counter()
        for number, found in self.told.items():
            if not isinstance(found, RaftError):
                assert found[1] == number
                assert number in applied
                seen["done"] += 1
            elif isinstance(found, OutcomeUnknown) or (
                isinstance(found, Timeout) and found.appended
            ):
                seen["unknown"] += 1
            else:
                assert number not in applied, found
                seen[type(found).__name__] += 1
        return seen


@pytest.mark.slow
def test_whoever_was_joined_with_others_hears_what_became_of_its_own_command(
    monkeypatch: Any,
) -> None:
    """L9: and batches are truly cut on the way, or this would show nothing."""
    seen: Counter[str] = Counter()
    cut = JoinedCommands.cut

    def counted(batch: JoinedCommands, index: int) -> Any:
        seen["cut"] += 1
        return cut(batch, index)

    monkeypatch.setattr(JoinedCommands, "cut", counted)
    for seed in range(SEEDS):
        storm = Storm(seed)
        for _ in range(STEPS):
            storm.step()
        seen += storm.end()
    assert seen["done"] > 500
    assert min(seen["cut"], seen["unknown"], seen["Superseded"]) > 5, seen
