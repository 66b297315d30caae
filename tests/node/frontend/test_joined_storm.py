"""Single commands from clients and from the node's own process, under partitions and stalls.

What must hold for each caller, however its command was joined with others and cut from them again:
its own result, or an error that is true.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, ClassVar

import pytest

from raft.codec import PLAIN
from raft.core.server import Options
from raft.errors import OutcomeUnknown, RaftError, Timeout
from raft.node.frontend.joined_boxes import JoinedCommands
from raft.transport.arguments import unpack_results
from tests.node.faults import FaultDriver
from tests.node.world import Node, leader_of

SEEDS = 12
STEPS = 40


class JoinedWrites(FaultDriver):
    """Bursts of writes, and the result that each caller got, by its command's number."""

    WEIGHTS: ClassVar = {"write_and_isolate": 1, "heal": 1, "write": 2}
    LEADER_SHARE = 1.0
    STEP_SECONDS = (0.02, 0.08, 0.15, 0.22, 0.3)

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        # With messages of two entries, a batch is replicated in parts.
        self.start(options=Options(max_append_entries=2))
        self.requests = {node.id: node.client_requests() for node in self.nodes}
        for node in self.nodes:
            node.machine.on_apply = self.stall
        self.results: dict[int, Any] = {}
        self.by_entry_point: dict[tuple[str, bool], list[int]] = {}
        self.number = 0

    def stall(self) -> None:
        if self.rng.random() < 0.01:
            self.world.rightNow += self.rng.choice([0.006, 0.3, 0.8])

    def write_and_isolate(self, node: Node) -> None:
        self.write(node)
        self.advance(self.rng.choice([0.0, 0.002, 0.01]))
        self.isolate(node)

    def write(self, node: Node) -> None:
        """Write some commands, one by one, as a client or from the node's own process."""
        as_client = self.rng.random() < 0.5
        for _ in range(self.rng.randrange(1, 12)):
            self.number += 1
            self.by_entry_point.setdefault((node.id, as_client), []).append(self.number)
            command = ["add", self.number]
            if as_client:
                answer = self.answer(self.number)
                self.requests[node.id].write_batch([PLAIN.encode(command)], 0.5, answer)
            else:
                answer = self.answer(self.number)
                node.writes.write(command, 0.5).addCallbacks(
                    answer, lambda failure, answer=answer: answer(failure.value)
                )

    def answer(self, number: int) -> Any:
        def take(found: Any) -> None:
            assert number not in self.results
            self.results[number] = unpack_results(found)[0] if isinstance(found, bytes) else found

        return take

    def end(self) -> Counter[str]:
        """Heal, compare the results with what the machines applied, and count them by kind."""
        self.heal()
        self.world.run(3.0)
        leader = leader_of(self.wire)
        last = leader.write(["add", 0])
        self.world.run(2.0, lambda: last.fired)
        self.world.run(0.5)
        (applied,) = {
            tuple(n for _, n in node.machine.applied) for node in self.wire.nodes.values()
        }
        assert len(set(applied)) == len(applied)
        assert set(self.results) == set(range(1, self.number + 1))
        for numbers in self.by_entry_point.values():
            there = [number for number in applied if number in numbers]
            assert there == sorted(there)
        seen: Counter[str] = Counter()
        for number, found in self.results.items():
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
        driver = JoinedWrites(seed)
        for _ in range(STEPS):
            driver.inject_fault()
        seen += driver.end()
    assert seen["done"] > 500
    assert min(seen["cut"], seen["unknown"], seen["Superseded"]) > 5, seen
