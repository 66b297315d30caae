"""Questions that leave with the greeting, so that a first write takes two round trips.

The first one greets, asks for the leader and opens a session; the second one writes. No command
leaves before the node has shown its cluster: a wrong one gets a session that nobody uses.
"""

from __future__ import annotations

from attrs import define
from twisted.internet.defer import Deferred

from raft.client.connections import NodeLink, NodeLinks
from raft.client.pinning import OneCluster
from raft.client.session import SessionLife
from raft.transport import commands
from raft.transport.client.protocol import ClientConnection


@define(eq=False)
class FirstQuestions:
    """Reaches nodes for the search of the leader."""

    links: NodeLinks
    cluster: OneCluster
    life: SessionLife | None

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
