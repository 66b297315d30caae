"""A client stays with the cluster that it found first."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import Factory, define, field
from twisted.internet.defer import Deferred

from raft.client.connections import NodeLink, NodeLinks
from raft.client.route import FoundCluster
from raft.client.session import SessionKeeper
from raft.errors import PeerRefused
from raft.runtime.name_resolver import with_rotating_names
from raft.transport import commands
from raft.transport.client.dialling import Early, dial
from raft.transport.client.protocol import ClientConnection
from raft.transport.tls.client_side import TlsDialler


def _nothing(_: str) -> None:
    """Do nothing."""


@define(eq=False)
class OneCluster:
    """Dials nodes, and refuses those of another cluster than the first one that answered.

    Without this a client could write to a wrong cluster, at an address that was reused or at a node
    that founded one by mistake. A cluster that `raft recover` made of a survivor is the same one,
    and its id begins as the old one did. The client goes on with it, and never back: the servers
    that were left behind may start again, and be a majority of their old cluster.

    Attributes:
        cluster_id: the application's choice, or "" for any.
        moved: called with the id of a recovered cluster with which the client goes on.
    """

    reactor: Any = field(converter=with_rotating_names)
    cluster_id: str = ""
    moved: Callable[[str], object] = _nothing
    tls: TlsDialler | None = None
    _found: FoundCluster = Factory(FoundCluster)

    def __call__(
        self, address: str, timeout_seconds: float, early: Early = None
    ) -> Deferred[ClientConnection]:
        """Connect to the node at `address`, as `raft.transport.client.dialling.dial` does."""
        dialled = dial(self.reactor, address, timeout_seconds, self.cluster_id, self.tls, early)
        return dialled.addCallback(self._checked)

    def _checked(self, connection: ClientConnection) -> ClientConnection:
        handshake = connection.handshake
        try:
            if handshake is not None and self._found.meet(
                handshake.cluster_id, handshake.recovered_at
            ):
                self.moved(handshake.cluster_id)
        except PeerRefused:
            connection.close()
            raise
        return connection


@define(eq=False)
class FirstRequests:
    """Reaches nodes for the search of the leader."""

    links: NodeLinks
    cluster: OneCluster
    life: SessionKeeper | None

    async def reach(self, address: str, seconds: float) -> NodeLink:
        """Do as `NodeLinks.reach`; a new connection has its first answers on the way."""
        link = await self.links.reach(address, seconds, self._dial)
        if self.life is not None:
            self.life.take_early(link)
        return link

    def _dial(self, address: str, seconds: float) -> Deferred[ClientConnection]:
        def ask(connection: ClientConnection) -> None:
            connection.early[commands.Leader] = connection.call(commands.Leader, seconds)
            if self.life is not None:
                self.life.ask_early(connection)

        return self.cluster(address, seconds, ask)
