"""Whole nodes over loopback sockets, with their logs in real directories."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from attrs import evolve
from twisted.internet.defer import Deferred, DeferredList, gatherResults
from twisted.internet.task import deferLater

from raft.core import messages as ms
from raft.core import outputs as out
from raft.core.configuration import Member
from raft.core.server import Options
from raft.machines.kv import KeyValueStore
from raft.node.bounds import Bounds
from raft.node.service import RaftService
from raft.node.settings import NodeSettings
from raft.runtime.clock import elapsed_seconds
from raft.testing.ports import free_base_port
from raft.transport.ports import address_of

LOOPBACK = "tcp:0:interface=127.0.0.1"
POLL_SECONDS = 0.005
FIRST_ELECTION_SECONDS = 0.1


async def until(true: Callable[[], Any], seconds: float = 8.0) -> Any:
    """Wait until `true` says so; fails the test where it does not within `seconds`."""
    from twisted.internet import reactor

    for _ in range(int(seconds / POLL_SECONDS)):
        if found := true():
            return found
        await deferLater(reactor, POLL_SECONDS, lambda: None)
    raise AssertionError(f"did not happen within {seconds} s")


def free_endpoint() -> str:
    """Return a port that no other test or outgoing connection takes while its node is down."""
    return f"tcp:{free_base_port(1, [0]) + 1}:interface=127.0.0.1"


async def outcome(deferred: Deferred[Any]) -> Any:
    """Return what `deferred` fires with, an exception as itself."""
    try:
        return await deferred
    except Exception as error:
        return error


class Nodes:
    """The nodes of one test, by id; `cut` links lose all that is sent over them."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.all: dict[str, RaftService] = {}
        self.cut: set[tuple[str, str]] = set()
        self.clock = elapsed_seconds

    def settings(self, id: str, **changes: Any) -> NodeSettings:
        directory = self.path / changes.pop("directory", id)
        found = NodeSettings(
            id=id,
            data_directory=str(directory),
            peer_endpoint=free_endpoint(),
            client_endpoint=free_endpoint(),
            segment_size_bytes=1 << 17,
            options=Options(heartbeat_seconds=0.05, election_timeout_seconds=1.0),
            bounds=Bounds(snapshot_entries=0),
        )
        return evolve(found, **changes)

    def start(self, id: str, machine: Any = None, **changes: Any) -> RaftService:
        settings = self.settings(id, **changes)
        node = RaftService(settings, machine or KeyValueStore(), clock=self.clock)
        node.startService()
        self.all[id] = node
        send = node.components.network.send

        def maybe(peer: str, message: ms.Message, *beside: Any) -> bool:
            return (id, peer) not in self.cut and send(peer, message, *beside)

        node.components.network.send = maybe
        return node

    async def found(self, ids: Iterable[str] = "abc", **changes: Any) -> list[RaftService]:
        """Start nodes, let the first found the cluster, and wait until all know the leader."""
        nodes = [self.start(id, **changes) for id in ids]
        configured = nodes[0].set_configuration([self.member(node) for node in nodes], 8.0)
        # The timeout is long to suit a loaded host. The first election need not wait for it.
        context, server = nodes[0].context, nodes[0].context.server
        await until(lambda: configured.called or server.may_campaign, 10.0)
        if server.may_campaign and server.leader_id is None:
            server.election_deadline = context.clock() + FIRST_ELECTION_SECONDS
            context.turns.request_checks()
        await configured
        await gatherResults([node.when_leader() for node in nodes])
        # The leader appends the machine's version and its quota by itself.
        quotas = [node.replica.quota for node in nodes if node.replica.quota is not None]
        await until(lambda: len(quotas) < len(nodes) or all(each.quota_bytes for each in quotas))
        return nodes

    def member(self, node: RaftService) -> Member:
        return Member(
            node.id, "", address_of(node.peer_port), address_of(node.client_port or node.peer_port)
        )

    def fixed(self, node: RaftService) -> dict[str, Any]:
        """Return the settings with which `node` would listen where it does."""

        def listening(port: Any) -> str:
            return f"tcp:{port.getHost().port}:interface=127.0.0.1"

        return {
            "peer_endpoint": listening(node.peer_port),
            "client_endpoint": listening(node.client_port),
        }

    async def leader(self, among: Iterable[str] = "") -> RaftService:
        """Return the leader once it has committed an entry of its term."""
        ids = set(among) or set(self.all)

        def found() -> list[RaftService]:
            return [
                node
                for id, node in self.all.items()
                if id in ids
                and node.serves
                and node.context.server.role is out.Role.LEADER
                and node.context.server.commit_index >= node.context.server.state.first_index
            ]

        await until(found)
        return max(found(), key=lambda node: node.context.server.current_term)

    async def digests(self) -> set[int]:
        """Return the nodes' digests at one index. A leader may append a checksum at any time."""
        replicas = [node.replica for node in self.all.values()]
        await until(lambda: len({each.last_applied for each in replicas}) == 1)
        return {each.digest for each in replicas}

    def others(self, node: RaftService) -> list[RaftService]:
        return [each for each in self.all.values() if each is not node]

    def isolate(self, *ids: str) -> None:
        for one in ids:
            for other in self.all:
                if other not in ids:
                    self.cut |= {(one, other), (other, one)}

    async def stop(self) -> None:
        """Stop all: the leader last, which then has nobody to wait for."""
        followers, leaders = [], []
        for node in self.all.values():
            leads = node.serves and node.leader() == node.id
            (leaders if leads else followers).append(node)
        await DeferredList([node.stopService() for node in followers])
        gone = [node.id for node in followers]
        await until(
            lambda: (
                not any(each.components.network.is_connected(id) for each in leaders for id in gone)
            )
        )
        await DeferredList([node.stopService() for node in leaders])
