"""Random faults for a cluster of nodes."""

from __future__ import annotations

import random
from typing import Any

from tests.node.world import Node, Outcome, Wire, World, cluster, leader_of


class Storm:
    """Random writes, reads, partitions, crashes, slow disks and snapshots, from one seed."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        small = self.rng.random() < 0.5
        self.settings: dict[str, Any] = {
            "cache_bytes": 300 if small else 1 << 20,
            "snapshot_entries": self.rng.choice([0, 15, 60]),
            "trailing_entries": self.rng.choice([0, 3, 40]),
        }
        self.world: World
        self.wire: Wire
        self.world, self.wire, _ = cluster(3, **self.settings)
        self.writes: list[tuple[int, Node, Outcome]] = []
        self.reads: list[tuple[int, Outcome]] = []
        self.lost: set[int] = set()
        """Writes whose caller went down with its node."""

    @property
    def nodes(self) -> list[Node]:
        return [self.wire.nodes[id] for id in sorted(self.wire.nodes)]

    def acknowledged(self) -> int:
        return sum(each.fired and isinstance(each.value, list) for _, _, each in self.writes)

    def blow(self) -> None:
        rng = self.rng
        node = rng.choice(self.nodes)
        leaders = [each for each in self.nodes if each.leads]
        if leaders and rng.random() < 0.8:
            node = rng.choice(leaders)
        match rng.choices(
            ["write", "read", "isolate", "heal", "crash", "hang", "sync", "take", "cancel"],
            [60, 12, 2, 4, 1, 2, 8, 2, 3],
        )[0]:
            case "write":
                for _ in range(rng.choice([1, 1, 3])):
                    number = len(self.writes)
                    told = node.write(["add", number], rng.choice([0.05, 0.5, 5.0]))
                    self.writes.append((number, node, told))
            case "read":
                self.reads.append((self.acknowledged(), node.read(0, 1.0)))
            case "isolate":
                self.wire.isolate(node.id)
            case "heal":
                self.wire.heal()
            case "crash":
                self.lost |= {n for n, at, told in self.writes if at is node and not told.fired}
                again = node.restarted(**self.settings)
                again.storage.automatic = True
                again.storage.complete()
            case "hang":
                node.storage.automatic = False
            case "sync":
                for each in self.nodes:
                    each.storage.automatic = True
                    each.storage.complete()
            case "take":
                node.snapshots.take().addErrback(lambda _: 0)
            case "cancel":
                if self.writes:
                    self.writes[-1][2].deferred.cancel()
        self.world.run(rng.choice([0.0, 0.0, 0.0, 0.01, 0.03, 0.2]))

    def calm(self) -> None:
        self.wire.heal()
        for each in self.nodes:
            each.storage.automatic = True
            each.storage.complete()
        # Who was cut off may think for a moment that it leads.
        self.world.run(1.0)
        last = leader_of(self.wire, seconds=10.0)
        told = last.write(["add", "the end"], 5.0)
        self.world.run(5.0, lambda: told.fired)
        assert isinstance(told.value, list)
        applied = last.context.server.commit_index
        self.world.run(5.0, lambda: all(each.applied >= applied for each in self.nodes))
        self.world.run(6.0)
