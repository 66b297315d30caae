"""Seeded fault injection for simulated clusters."""

from __future__ import annotations

import random
from typing import Any, ClassVar

from tests.node.world import Node, Outcome, cluster, leader_of


class FaultDriver:
    """Applies one random action at a time to a cluster. The seed decides every choice.

    The cluster is `cluster()` of `world.py`. A subclass adds its workload as further actions, and
    one for another kind of cluster overrides the methods that use `wire` or `world`.
    """

    WEIGHTS: ClassVar[dict[str, int]]
    """How often each action is chosen. An action is a method that takes the chosen node."""
    LEADER_SHARE = 0.8
    """How often the action is directed at a leader, instead of at any node."""
    STEP_SECONDS: ClassVar[tuple[float, ...]] = (0.0, 0.0, 0.0, 0.01, 0.03, 0.2)
    """After each action, one of these times passes."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)

    def start(self, **settings: Any) -> None:
        self.settings = settings
        self.world, self.wire, _ = cluster(3, **settings)

    @property
    def nodes(self) -> list[Any]:
        return [self.wire.nodes[id] for id in sorted(self.wire.nodes)]

    @property
    def leaders(self) -> list[Any]:
        return [each for each in self.nodes if each.context.server.leader_id == each.id]

    def advance(self, seconds: float) -> None:
        self.world.run(seconds)

    def inject_fault(self) -> None:
        """Choose a node and an action, which may also be a request or a repair; let time pass."""
        rng = self.rng
        node = rng.choice(self.nodes)
        if self.leaders and rng.random() < self.LEADER_SHARE:
            node = rng.choice(self.leaders)
        (action,) = rng.choices(list(self.WEIGHTS), list(self.WEIGHTS.values()))
        getattr(self, action)(node)
        self.advance(rng.choice(self.STEP_SECONDS))

    def isolate(self, node: Any) -> None:
        self.wire.isolate(node.id)

    def heal(self, _: object = None) -> None:
        self.wire.heal()

    def crash(self, node: Any) -> None:
        self.resume_disk(node.restarted(**self.settings))

    def hang_disk(self, node: Any) -> None:
        node.context.storage.automatic = False

    def resume_disk(self, node: Any) -> None:
        node.context.storage.automatic = True
        node.context.storage.complete()

    def resume_disks(self, _: object = None) -> None:
        for each in self.nodes:
            self.resume_disk(each)

    def take_snapshot(self, node: Any) -> None:
        node.turn.snapshots.take().addErrback(lambda _: None)


class CallsUnderFaults(FaultDriver):
    """Random writes and reads, with partitions, crashes, slow disks and snapshots."""

    WEIGHTS: ClassVar = {
        "write": 60,
        "read": 12,
        "isolate": 2,
        "heal": 4,
        "crash": 1,
        "hang_disk": 2,
        "resume_disks": 8,
        "take_snapshot": 2,
        "cancel": 3,
    }

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.start(
            cache_bytes=300 if self.rng.random() < 0.5 else 1 << 20,
            snapshot_entries=self.rng.choice([0, 15, 60]),
            trailing_entries=self.rng.choice([0, 3, 40]),
        )
        self.writes: list[tuple[int, Node, Outcome]] = []
        self.reads: list[tuple[int, Outcome]] = []
        self.lost: set[int] = set()
        """Writes whose caller went down with its node."""

    def acknowledged(self) -> int:
        return sum(each.fired and isinstance(each.value, list) for _, _, each in self.writes)

    def write(self, node: Node) -> None:
        for _ in range(self.rng.choice([1, 1, 3])):
            number = len(self.writes)
            outcome = node.write(["add", number], self.rng.choice([0.05, 0.5, 5.0]))
            self.writes.append((number, node, outcome))

    def read(self, node: Node) -> None:
        self.reads.append((self.acknowledged(), node.read(0, 1.0)))

    def cancel(self, _: Node) -> None:
        if self.writes:
            self.writes[-1][2].deferred.cancel()

    def crash(self, node: Node) -> None:
        self.lost |= {n for n, at, outcome in self.writes if at is node and not outcome.fired}
        super().crash(node)

    def recover(self) -> None:
        """End all faults, and wait until every node has applied one more write."""
        self.heal()
        self.resume_disks()
        # A node that was partitioned may believe for a moment that it leads.
        self.world.run(1.0)
        last = leader_of(self.wire, seconds=10.0)
        outcome = last.write(["add", "the end"], 5.0)
        self.world.run(5.0, lambda: outcome.fired)
        assert isinstance(outcome.value, list)
        applied = last.context.server.commit_index
        self.world.run(5.0, lambda: all(each.applied >= applied for each in self.nodes))
        self.world.run(6.0)
