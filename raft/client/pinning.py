"""Cluster pinning, which keeps a client with the first cluster that it found."""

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
    """Dials nodes, and refuses those that do not belong to the first cluster that answered.

    Without this check, a client could write to the wrong cluster, through an address that was
    reused or a node that bootstrapped a cluster by mistake. A cluster that `raft recover` created
    from a survivor counts as the same cluster, and its id has the same prefix. The client switches
    to it and never switches back, because the nodes that were left behind may restart and form a
    majority of the old cluster.

    Attributes:
        cluster_id: the cluster id that the application requires, or "" for any.
        moved: called with the id of a recovered cluster when the client switches to it.
    """

    reactor: Any = field(converter=with_rotating_names)
    cluster_id: str = ""
    moved: Callable[[str], object] = _nothing
    tls: TlsDialler | None = None
    found: FoundCluster = Factory(FoundCluster)

    def __call__(
        self, address: str, timeout_seconds: float, early: Early = None
    ) -> Deferred[ClientConnection]:
        """Connect to the node at `address`, as `raft.transport.client.dialling.dial` does."""
        dialled = dial(self.reactor, address, timeout_seconds, self.cluster_id, self.tls, early)
        return dialled.addCallback(self._checked)

    def _checked(self, connection: ClientConnection) -> ClientConnection:
        handshake = connection.handshake
        try:
            if handshake is not None and self.found.meet(
                handshake.cluster_id, handshake.recovered_at
            ):
                self.moved(handshake.cluster_id)
        except PeerRefused:
            connection.close()
            raise
        if handshake is not None:
            self.found.history.learn(handshake.incarnations)
        return connection


@define(eq=False)
class FirstRequests:
    """Connects for the leader search, and pipelines the first requests with the handshake."""

    links: NodeLinks
    cluster: OneCluster
    session_keeper: SessionKeeper | None

    async def reach(self, address: str, seconds: float) -> NodeLink:
        """Connect like `NodeLinks.reach`; on a new connection, the first requests are in flight."""
        link = await self.links.reach(address, seconds, self._dial)
        if self.session_keeper is not None:
            self.session_keeper.take_early(link)
        return link

    def _dial(self, address: str, seconds: float) -> Deferred[ClientConnection]:
        def ask(connection: ClientConnection) -> None:
            connection.keep_early(commands.Leader, connection.call(commands.Leader, seconds))
            if self.session_keeper is not None:
                self.session_keeper.ask_early(connection)

        return self.cluster(address, seconds, ask)
