"""A cluster whose saves end within the turn."""

from __future__ import annotations

from raft.storage.memory import MemoryStorage
from raft.testing.cluster.world import LeapingWorld
from tests.node.world import Node, Wire, World, leader_of


def quick_cluster(count: int) -> tuple[World, Wire[Node], Node]:
    world = LeapingWorld()
    wire: Wire[Node] = Wire(world)
    ids = "abcde"[:count]
    for id in ids:
        Node(wire, id, ids, MemoryStorage(quick=True))
    leader = leader_of(wire)
    world.run(0.2)
    return world, wire, leader
