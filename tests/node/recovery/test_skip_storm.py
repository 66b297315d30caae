"""Skips under random faults: partitions, crashes, and held and running machines.

What must hold whatever is skipped and whenever: who has applied as much has the same digest, or one
of them says that it executed what the log skips. Machines are in memory, so where no snapshot was
taken, all are well after a restart.
"""

from __future__ import annotations

from typing import ClassVar

import pytest

from raft.core.outputs import Role
from raft.errors import Diverged, StateMachineFailed
from raft.formats.records import Kind, encode_skip
from raft.node.requests.batches import Batch
from raft.testing.cluster.world import NeverHappened
from tests.node.faults import FaultDriver
from tests.node.world import Node, leader_of

STEPS = 60
SEEDS = 12


class RandomSkips(FaultDriver):
    """Writes, skips, partitions and restarts, with a check after each step."""

    WEIGHTS: ClassVar = {"isolate": 1, "heal": 2, "crash": 2, "skip": 2, "write": 3}
    LEADER_SHARE = 0.0
    STEP_SECONDS = (0.02, 0.1, 0.2, 0.3, 0.4)

    def __init__(self, seed: int, snapshot_entries: int) -> None:
        super().__init__(seed)
        self.start(snapshot_entries=snapshot_entries, trailing_entries=2)
        self.skipped: set[int] = set()
        self.number = 0

    def write(self, node: Node) -> None:
        for _ in range(self.rng.randrange(1, 4)):
            self.number += 1
            node.write(["add", self.number], 0.5)

    def crash(self, node: Node) -> None:
        self.restart(node, self.rng.random() < 0.6)

    def restart(self, node: Node, held: bool) -> None:
        node.restarted(**self.settings).hold(held)

    def skip(self, node: Node) -> None:
        """Let a leader that holds its machine skip something that it has not applied."""
        server = node.context.server
        ahead = range(node.applied + 1, server.commit_index + 1)
        if not (node.context.settings.hold and server.role is Role.LEADER and ahead):
            return
        index = self.rng.choice(ahead)
        batch = Batch([encode_skip(index)], node.clock() + 1.0, lambda _: None, Kind.SKIP)
        node.pending.write(batch)

    def check(self) -> None:
        """I20: and who is ill has executed what the others have not."""
        for node in self.nodes:
            self.skipped |= node.replica.skips.done
        for node in self.nodes:
            for failure in node.failures:
                if isinstance(failure, Diverged):
                    # Digests may find it first, and set the minority aside, whichever that is.
                    assert any(
                        index <= other.applied
                        for other in self.nodes
                        for index in self.skipped - other.replica.skips.done
                    )
                    continue
                assert isinstance(failure, StateMachineFailed), failure
                assert "was applied here" in str(failure)

    def end(self, wrong_snapshots: bool) -> None:
        """Heal, let all machines run: all come to the same, where nothing wrong was kept."""
        self.heal()
        for _ in range(2):
            # One start to learn of the skips, one to apply the log with them.
            for node in self.nodes:
                self.restart(node, False)
            try:
                self.settle()
            except NeverHappened:
                assert wrong_snapshots or any(node.failures for node in self.nodes)
        self.check()
        well = [node for node in self.nodes if not node.failures]
        assert wrong_snapshots or len(well) == 3
        ends = {(node.replica.digest, tuple(node.replica.skips.done)) for node in well}
        assert len(ends) <= 1
        journals = [node.machine.applied for node in well]
        assert all(journal == journals[0] for journal in journals)

    def settle(self) -> None:
        leader = leader_of(self.wire)
        self.world.run(
            3.0,
            lambda: {node.applied for node in self.nodes} == {leader.context.server.log.last_index},
        )


@pytest.mark.slow
@pytest.mark.deadline(60)
@pytest.mark.parametrize("snapshot_entries", [0, 5])
def test_whatever_is_skipped_and_whenever_no_two_servers_differ_unseen(
    snapshot_entries: int,
) -> None:
    """sc-P14, I20."""
    skipped = 0
    for seed in range(SEEDS):
        driver = RandomSkips(seed, snapshot_entries)
        for _ in range(STEPS):
            driver.inject_fault()
            driver.check()
        driver.end(wrong_snapshots=bool(snapshot_entries))
        skipped += len(driver.skipped)
    assert skipped > SEEDS // 2, "too few entries were skipped to show anything"
