"""A simulated network between nodes, whose delays, losses and partitions a test controls."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, Generic, Protocol, TypeVar

from attrs import evolve

from raft.core import events as ev
from raft.core import messages as ms
from raft.node.context import NodeContext
from raft.node.integrity.divergence import DivergenceWatch
from raft.node.turn.turn import Turn
from raft.testing.cluster.links import Links
from raft.testing.cluster.world import World
from raft.transport.handshake import Identity
from raft.transport.wire import SnapshotChunk, StateDigest

DELAY_SECONDS: Final = 0.001
"""The default network delay of a message."""


class WiredNode(Protocol):
    """The attributes of a node that `Wire` uses."""

    context: NodeContext
    turn: Turn
    divergence: DivergenceWatch | None


AnyNode = TypeVar("AnyNode", bound=WiredNode)


class Wire(Links, Generic[AnyNode]):
    """Carries messages between simulated nodes. Messages on a cut link are lost.

    Attributes:
        nodes: the running nodes, by id.
        drop: returns True for messages that are to be lost, as if a buffer were full.
        delay: returns the delay of a message in seconds. Each link delivers in order.
    """

    def __init__(self, world: World) -> None:
        super().__init__()
        self.world = world
        self.nodes: dict[str, AnyNode] = {}
        self.drop: Callable[[str, str, ms.Message], bool] = lambda *_: False
        self.delay: Callable[[], float] = lambda: DELAY_SECONDS

    def isolate(self, *ids: str) -> None:
        """Partition the group `ids` from all other nodes."""
        self.separate(ids, self.nodes)

    def sever(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Cut both links within each pair of nodes, and report the peer as unreachable to both."""
        super().sever(pairs)
        for one, other in sorted(self.cut):
            if one in self.nodes:
                self.nodes[one].context.turns.post(ev.Unreachable(other))

    def heal(self) -> None:
        """Open all links."""
        self.open()

    def carry(
        self, sender: str, receiver: str, message: ms.Message | StateDigest, *beside: Any
    ) -> bool:
        """Schedule the delivery of a message. Return False if the receiver is down or cut off.

        A message that `drop` selects is lost, although the result is True. `beside` has its records
        and its snapshot chunk.
        """
        node = self.nodes.get(receiver)
        if node is None or (sender, receiver) in self.cut:
            return False
        if isinstance(message, StateDigest) or not self.drop(sender, receiver, message):
            if isinstance(message, ms.AppendEntries):
                # Only the records are sent. The receiver rebuilds the summary from them.
                message = evolve(message, entries=ms.Entries(message.prev_log_index + 1))
            now = self.world.seconds()
            moment = self.arrival((sender, receiver), now + self.delay())
            self.world.callLater(moment - now, self.arrive, sender, receiver, message, *beside)
        return True

    def arrive(
        self, sender: str, receiver: str, message: ms.Message | StateDigest, *beside: Any
    ) -> None:
        """Deliver a message, if its receiver is still running and reachable."""
        if receiver not in self.nodes or (sender, receiver) in self.cut:
            return
        node = self.nodes[receiver]
        if not isinstance(message, StateDigest):
            records, chunk = beside
            node.turn.receive(sender, message, records, chunk, is_alone=True)
        elif node.divergence is not None:
            node.divergence.heard(sender, message)


class Port:
    """One node's end of a `Wire`, through which it sends messages to its peers."""

    gathers = False

    def __init__(self, wire: Wire[Any], id: str) -> None:
        self.wire, self.id = wire, id
        self.identity = Identity("simulated", id, "")
        self.sent: list[tuple[str, ms.Message]] = []
        """All messages sent while `keeps_sent` is true."""
        self.keeps_sent = False

    def send(
        self,
        peer: str,
        message: ms.Message,
        records: bytes = b"",
        chunk: SnapshotChunk | None = None,
    ) -> bool:
        """Send a message; see `raft.node.context.Network`."""
        if self.keeps_sent:
            self.sent.append((peer, message))
        return self.wire.carry(self.id, peer, message, records, chunk)

    def send_digest(self, peer: str, digest: StateDigest) -> bool:
        """Send a digest; see `raft.node.integrity.divergence.DigestNetwork`."""
        return self.wire.carry(self.id, peer, digest)

    def flush(self) -> None:
        """Do nothing, because this port does not buffer messages."""

    def is_connected(self, peer: str) -> bool:
        """Return whether `peer` is running and the link to it is intact."""
        return peer in self.wire.nodes and (self.id, peer) not in self.wire.cut
