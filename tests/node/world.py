"""Whole nodes of `raft.testing` with a journal for a machine, and what tests ask of them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from attrs import evolve
from twisted.internet.task import Clock
from zope.interface import implementer

from raft.codec import PLAIN
from raft.errors import CommandError
from raft.interfaces import IStateMachine
from raft.node.bounds import Bounds
from raft.node.context import NodeContext, Serving, TurnQueue
from raft.node.frontend.client_requests import ClientRequests
from raft.node.frontend.forwarding import Forwarder
from raft.node.requests.batches import Batch
from raft.node.settings import NodeSettings
from raft.node.watchdog.calls import MachineCalls
from raft.replica import Replica
from raft.replica.machine import Machine
from raft.storage.memory import MemoryStorage
from raft.testing.cluster.whole_node import ELECTED_SECONDS, WholeNode
from raft.testing.cluster.wire import Wire
from raft.testing.cluster.world import Outcome, Pool, World
from raft.transport.handshake import Identity

__all__ = [
    "Journal",
    "Node",
    "Outcome",
    "Pool",
    "RecordedAnswers",
    "Recording",
    "Wire",
    "World",
    "a_context",
    "cluster",
    "leader_of",
    "others",
]

N = TypeVar("N", bound=WholeNode)

NODE_ARGUMENTS = ("world", "clock", "codec", "options")
"""The settings that are arguments of a node; all others are its bounds."""


@implementer(IStateMachine)
class Journal:
    """A machine that keeps what it applied: commands are lists, the first word says what.

    `["add", x]` returns [index, x]; `["refuse"]` and `["break"]` raise; queries return how
    many there are.
    """

    def __init__(self) -> None:
        self.applied: list[Any] = []
        self.on_apply: Callable[[], object] = lambda: None

    def apply(self, command: Any, context: Any) -> Any:
        self.on_apply()
        if command == ["refuse"]:
            raise CommandError("no", "it was told to")
        if command == ["local"]:
            raise MemoryError
        self.applied.append(command)
        return [context.index, *command[1:]]

    def query(self, query: Any) -> Any:
        if query == ["refuse"]:
            raise CommandError("no")
        return len(self.applied)

    def snapshot(self) -> Iterable[bytes]:
        return [PLAIN.encode_result(each) for each in [self.applied]]

    def restore(self, chunks: Any) -> None:
        self.applied = list(PLAIN.decode_result(b"".join(chunks)))


class Node(WholeNode):
    """A whole node with a journal for a machine, unless another is given."""

    def __init__(
        self,
        wire: Wire[Any],
        id: str,
        founders: Iterable[str] = (),
        storage: Any = None,
        machine: Any = None,
        **settings: Any,
    ) -> None:
        arguments = {name: settings.pop(name) for name in NODE_ARGUMENTS if name in settings}
        bounds = Bounds(**{"snapshot_entries": 0, **settings})
        super().__init__(
            wire,
            id,
            machine or Journal(),
            founders,
            storage,
            bounds=bounds,
            guarded=True,
            **arguments,
        )
        self.port.keeps_sent = True

    def client_requests(self) -> ClientRequests:
        """Return what takes the boxes of clients, without a listener before it."""
        context, pending = self.context, self.pending
        serving = Serving(context.turns, context.settings.timeout_seconds, is_begun=True)
        forwarder = Forwarder(context, lambda _: "")
        return ClientRequests(context, serving, pending, forwarder, PLAIN, pending.read, None)

    def hold(self, is_held: bool) -> None:
        """Let the machine apply nothing, or go on."""
        self.context.settings = evolve(self.context.settings, hold=is_held)

    def restarted(self, **settings: Any) -> Node:
        """Lose the power and start again with what was saved."""
        self.stop()
        settings.setdefault("options", self.options)
        machine = settings.pop("machine", None) or type(self.machine)()
        return Node(self.wire, self.id, (), self.storage.crash(), machine, **settings)

    def swap_machine(self, machine: Any) -> Any:
        """Put another state machine in the place of one that has applied no command."""
        self.machine = self.replica.machine = machine
        self.replica.resolved = Machine(machine)
        self.replica.queries._machine = machine
        return machine


class RecordedAnswers:
    """What a batch was answered, each time."""

    def __init__(self) -> None:
        self.answers: list[Any] = []

    def batch(self, *payloads: bytes, deadline: float = 3.0) -> Batch:
        return Batch(list(payloads), deadline, self.answers.append)


def cluster(count: int = 3, **settings: Any) -> tuple[World, Wire[Node], dict[str, Node]]:
    """Start servers a, b, c ... which found a cluster; return them once they have a leader."""
    world = World()
    wire: Wire[Node] = Wire(world)
    ids = "abcdefg"[:count]
    for id in ids:
        Node(wire, id, ids, **settings)
    leader_of(wire)
    return world, wire, wire.nodes


class Recording:
    """A network that is connected with all in `links`, and keeps what is sent."""

    identity = Identity("c", "a", "1")
    gathers = False

    def __init__(self, links: Iterable[str] = "abc") -> None:
        self.links = set(links)
        self.sent: list[tuple[str, Any, bytes]] = []

    def send(self, peer: str, message: Any, records: bytes = b"", chunk: Any = None) -> bool:
        self.sent.append((peer, message, records))
        return peer in self.links

    def flush(self) -> None:
        """Nothing is held back."""

    def is_connected(self, peer: str) -> bool:
        return peer in self.links


def a_context(server: Any, clock: Clock, **settings: Any) -> NodeContext:
    """Return what a part of a node gets, of real values, whose clock and network obey the test."""
    replica = Replica(Journal(), PLAIN, clock=clock.seconds)
    turns = TurnQueue(clock, is_open=True)
    turns.take = lambda _: None
    return NodeContext(
        settings=NodeSettings(server.id, "", "", **settings),
        reactor=clock,
        clock=clock.seconds,
        server=server,
        storage=MemoryStorage(),
        replica=replica,
        network=Recording(),
        turns=turns,
        calls=MachineCalls(replica, clock.seconds),
    )


def others(wire: Wire[Node], node: Node) -> list[Node]:
    """Return all nodes but `node`."""
    return [each for each in wire.nodes.values() if each is not node]


def leader_of(wire: Wire[N], among: Iterable[str] = "", seconds: float = ELECTED_SECONDS) -> N:
    """Advance time until a node in `among`, or any node, leads and can serve; return that node.

    Raises:
        NeverHappened: there is none within `seconds`.
    """
    ids = set(among) or set(wire.nodes)

    def found() -> list[N]:
        return [node for id, node in wire.nodes.items() if id in ids and node.serves]

    wire.world.run(seconds, found)
    return max(found(), key=lambda node: node.context.server.current_term)
