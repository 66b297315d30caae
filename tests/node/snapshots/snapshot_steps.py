"""State machines and steps for the tests of snapshots."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from raft.codec import PLAIN
from raft.core import messages as ms
from tests.node.world import Journal, Node, Outcome, Wire, World, cluster, leader_of, others

MIB = 1 << 20


class Bulky(Journal):
    """A journal whose snapshots carry so many bytes of ballast, in chunks of half a MiB."""

    ballast = 12 * MIB

    def snapshot(self) -> Iterable[bytes]:
        packed = PLAIN.encode_result(self.applied)
        yield len(packed).to_bytes(4, "big") + packed
        for _ in range(self.ballast // (MIB // 2)):
            yield b"x" * (MIB // 2)

    def restore(self, chunks: Any) -> None:
        content = b"".join(chunks)
        length = int.from_bytes(content[:4], "big")
        self.applied = list(PLAIN.decode_result(content[4 : 4 + length]))
        assert len(content) == 4 + length + self.ballast


def compacted(machine: type[Journal] = Bulky) -> tuple[World, Wire, Node, Node]:
    """Return a leader whose log begins behind what a cut-off follower has, and that follower."""
    world, wire, nodes = cluster(3, trailing_entries=0, trailing_bytes=0)
    for node in nodes.values():
        node.swap_machine(machine())
    leader = leader_of(wire)
    behind = others(wire, leader)[0]
    world.run(1.0, lambda: behind.applied == leader.applied)
    wire.isolate(behind.id)
    for number in range(20):
        leader.write(["add", number])
    world.run(0.3)
    taken = Outcome(leader.snapshots.take())
    world.run(0.1, lambda: taken.fired)
    assert taken.value == leader.applied
    leader.write(["add", "behind the snapshot"])
    world.run(0.2)
    assert leader.context.server.log.first_index > behind.applied + 1
    return world, wire, leader, behind


def caught_up(world: World, node: Node, leader: Node, seconds: float = 5.0) -> None:
    world.run(seconds, lambda: node.applied == leader.applied)
    assert node.machine.applied == leader.machine.applied
    assert not node.failures
    assert not leader.failures


class Chunks:
    """Watches chunks on the wire, and drops the chosen ones."""

    def __init__(self, wire: Wire) -> None:
        self.offsets: list[int] = []
        self.lose: Any = lambda count: False
        carry = wire.carry

        def watched(sender: str, receiver: str, message: Any, *beside: Any) -> bool:
            if isinstance(message, ms.InstallSnapshot):
                self.offsets.append(beside[1].offset_bytes)
                if self.lose(len(self.offsets)):
                    return True
            return carry(sender, receiver, message, *beside)

        wire.carry = watched
