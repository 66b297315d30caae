"""Nodes of a `World` served to clients: real listeners and connections, over pipes that break."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any

from attrs import evolve
from twisted.internet.defer import Deferred, fail
from twisted.internet.error import ConnectionLost
from twisted.python.failure import Failure

from raft.codec import PLAIN
from raft.errors import NotAppended
from raft.formats.records import SessionLimits
from raft.node.callers.client_requests import ClientRequests
from raft.node.callers.forwarding import Forwarder
from raft.node.callers.session_entries import SessionEntries
from raft.node.client_service import ClientService
from raft.node.context import Serving
from raft.transport.client import dialling
from raft.transport.client import protocol as calls
from raft.transport.greeting import Identity
from raft.transport.server.listener import ClientListener
from tests.node.world import Node, World


class End:
    """One side's transport: what is written here arrives at `peer`, in order and late."""

    def __init__(self, pipe: Pipe) -> None:
        self.pipe = pipe
        self.peer: End
        self.protocol: Any = None
        self.producer: Any = None
        self.held: list[bytes] = []
        """What has arrived and is not taken: nobody reads, or the pipe is stalled."""
        self.reads = True
        self.due = 0.0

    def write(self, data: bytes) -> None:
        if not self.pipe.is_broken:
            world, chance = self.pipe.world, self.pipe.chance
            self.due = max(self.due, world.seconds() + chance.choice([0.0, 0.001, 0.02]))
            world.callLater(self.due - world.seconds(), self.peer.arrive, data)

    def arrive(self, data: bytes) -> None:
        self.held.append(data)
        self.take()

    def take(self) -> None:
        while self.held and self.reads and not self.pipe.is_stalled:
            # A connection that has ended at the other side may still bring what was under way.
            if self.pipe.is_broken and not self.pipe.has_strays:
                self.held.clear()
                return
            self.protocol.dataReceived(self.held.pop(0))

    def registerProducer(self, producer: Any, _: bool) -> None:
        self.producer = producer

    def unregisterProducer(self) -> None:
        self.producer = None

    def pauseProducing(self) -> None:
        self.reads = False

    def resumeProducing(self) -> None:
        self.reads = True
        self.pipe.world.callLater(0, self.take)

    def loseConnection(self) -> None:
        self.pipe.world.callLater(0.03, self.pipe.break_off)

    def abortConnection(self) -> None:
        self.pipe.world.callLater(0, self.pipe.break_off)

    def getPeer(self) -> Any:
        return SimpleNamespace(host="pipe", port=0)


class Pipe:
    """A connection between a client and a node."""

    def __init__(self, world: World, chance: random.Random, client: Any, server: Any) -> None:
        self.world, self.chance = world, chance
        self.is_broken = self.is_stalled = self.has_strays = False
        self.ends = End(self), End(self)
        for end, peer, protocol in zip(
            self.ends, reversed(self.ends), (client, server), strict=True
        ):
            end.peer, end.protocol = peer, protocol
        for end in reversed(self.ends):
            end.protocol.makeConnection(end)

    def stall(self, is_stalled: bool) -> None:
        """Let nothing arrive at either side, or all of it; who writes is told to wait."""
        if self.is_broken or is_stalled == self.is_stalled:
            return
        self.is_stalled = is_stalled
        for end in self.ends:
            if end.producer is not None:
                (end.producer.pauseProducing if is_stalled else end.producer.resumeProducing)()
            end.take()

    def break_off(self, has_strays: bool = False) -> None:
        """Break it; with strays the node learns it later, and gets what was sent till then."""
        if self.is_broken:
            return
        self.is_broken, self.is_stalled, self.has_strays = True, False, has_strays
        client, server = self.ends
        client.held.clear()
        client.reads = False
        client.protocol.connectionLost(Failure(ConnectionLost()))
        self.world.callLater(0.1, server.protocol.connectionLost, Failure(ConnectionLost()))


class Served:
    """What a service puts around a node of a `World` for its clients."""

    def __init__(self, node: Node, limits: SessionLimits, does_forward: bool) -> None:
        self.id, context, pending = node.id, node.context, node.pending
        context.settings = evolve(context.settings, session_limits=limits, forward=does_forward)
        self.serving = Serving(context.turns, context.settings.timeout_seconds, is_begun=True)
        self.forwarder = Forwarder(context, address_of)
        self.session_entries = SessionEntries(
            context, pending, self.forwarder, node.turn.log.encoding.now_us
        )
        requests = ClientRequests(
            context, self.serving, pending, self.forwarder, PLAIN, pending.read
        )
        self.desk = ClientService(requests, self, self.session_entries, None, None, None)
        self.listener = ClientListener(node.world, Identity("c", node.id, "1"), self.desk)

    @property
    def serves(self) -> bool:
        return self.serving.is_on

    def leader(self) -> str | None:
        return self.forwarder.context.server.leader_id if self.serves else None

    def leader_address(self) -> str | None:
        return self.forwarder.leader_address or None

    def stop(self) -> None:
        self.forwarder.close()
        self.listener.stop()


def address_of(id: str) -> str:
    return f"tcp:127.0.0.1:{7001 + ord(id) - ord('a')}"


class Network:
    """Dials the nodes that are served, and breaks what is connected."""

    def __init__(self, world: World, chance: random.Random) -> None:
        self.world, self.chance = world, chance
        self.served: dict[str, Served] = {}
        self.pipes: list[Pipe] = []

    def serve(self, node: Node, limits: SessionLimits, does_forward: bool) -> None:
        """Let clients in at `node`, in place of an older life of it."""
        if node.id in self.served:
            self.served[node.id].stop()
        self.served[node.id] = Served(node, limits, does_forward)

    def dial(self, address: str, timeout_seconds: float = 1.0) -> Deferred[Any]:
        for id, served in self.served.items():
            if address_of(id) == address and served.serves:
                return Deferred.fromCoroutine(self._dial(served, timeout_seconds))
        return fail(NotAppended("nobody listens there"))

    async def _dial(self, served: Served, timeout_seconds: float) -> Any:
        connection, server = calls.ClientConnection(self.world), served.listener.admit("pipe")
        if server is None:
            raise NotAppended("it closed the connection at once")
        self.pipes = [pipe for pipe in self.pipes if not pipe.is_broken]
        self.pipes.append(Pipe(self.world, self.chance, connection, server))
        connection.greeting = await dialling.greet(connection, "", timeout_seconds)
        connection.is_greeted = True
        return connection

    def calm(self) -> None:
        """Let everything arrive again."""
        for pipe in self.pipes:
            pipe.stall(False)
