"""All links between the nodes of a cluster, and between them and their clients.

A member has the same address for all its peers, so one proxy serves its peer port, and the
handshake of a connection identifies the caller. A link is one direction between two parties. A peer
connection carries messages one way, but the reply to its handshake and its closing travel the other
way.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from attrs import frozen
from twisted.internet.defer import DeferredList

from raft.testing.ports import HOST
from raft.tools.chaos.proxy import Link, Mode, Proxy

CLIENTS: Final = "*clients*"
"""The name of the party that stands for all clients. It is not a valid node id."""


@frozen
class ProxyAddresses:
    """The addresses of the proxies for a node's peer port and client port."""

    peers: str
    clients: str


class Mesh:
    """The proxies in front of all nodes, and the links that pass through them.

    Attributes:
        links: the links that have been used or requested, by (source, target).
    """

    def __init__(self, reactor: Any) -> None:
        """Start without any proxies."""
        self.links: dict[tuple[str, str], Link] = {}
        self._reactor = reactor
        self._proxies: dict[str, tuple[Proxy, Proxy]] = {}

    def add(self, id: str, peer_port: int, client_port: int) -> ProxyAddresses:
        """Start proxies for a node that will listen on these loopback ports.

        Raises:
            CannotListenError: no port is free.
        """
        peers = Proxy(self._reactor, id, (HOST, peer_port), self.link)
        clients = Proxy(self._reactor, id, (HOST, client_port), self.link, CLIENTS)
        self._proxies[id] = (peers, clients)
        return ProxyAddresses(f"tcp:{HOST}:{peers.listen()}", f"tcp:{HOST}:{clients.listen()}")

    def link(self, source: str, target: str) -> Link:
        """Return the link from `source` to `target`, each of which is a node id or `CLIENTS`."""
        found = self.links.get((source, target))
        if found is None:
            found = self.links[source, target] = Link(source, target)
        return found

    def between(self, one: str, other: str) -> tuple[Link, Link]:
        """Return the links of two parties: from one to the other, and back."""
        return self.link(one, other), self.link(other, one)

    def around(self, id: str, others: Iterable[str]) -> Iterator[Link]:
        """Yield the links of a node with `others`, in both directions."""
        for other in others:
            if other != id:
                yield from self.between(id, other)

    def heal(self) -> None:
        """Open all links."""
        for link in self.links.values():
            if link.mode is not Mode.OPEN or link.delay_seconds:
                link.become(Mode.OPEN)

    async def close(self) -> None:
        """Abort all connections and stop listening."""
        closing = [proxy.close() for pair in self._proxies.values() for proxy in pair]
        self._proxies.clear()
        await DeferredList(closing, consumeErrors=True)
