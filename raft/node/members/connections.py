"""Where the members are dialled: at the address in the log, or where they say that they are."""

from __future__ import annotations

import math
from collections.abc import Mapping

from attrs import Factory, define
from twisted.logger import Logger

from raft.errors import BadConfiguration
from raft.node.context import NodeContext
from raft.transport.endpoints import parse_dial
from raft.transport.handshake import Handshake
from raft.transport.peer.network import PeerNetwork

_log = Logger()

DETOUR_SECONDS = 1.0
"""A server that cannot be dialled at its address is dialled elsewhere after so long."""


@define(eq=False)
class Connections:
    """Tells the network of one node which servers to dial, and where.

    Attributes:
        said: server id -> where it said that it is dialled, or this node's file says so.
        strangers: server id -> address of those that are no members, and dialled this node.
        addresses: server id -> address of the members, and of others that are still needed.
    """

    context: NodeContext
    network: PeerNetwork
    said: dict[str, str] = Factory(dict)
    foreign_nodes: dict[str, str] = Factory(dict)
    addresses: dict[str, str] = Factory(dict)
    _detour: dict[str, str] = Factory(dict)
    """Where a server is dialled that did not answer at its address."""
    _unreached_since: dict[str, float] = Factory(dict)
    _looks_at: float = -math.inf
    """When the members are looked at again that do not answer."""

    def heard(self, handshake: Handshake, is_member: bool) -> None:
        """Remember where a server says that it is dialled."""
        if handshake.address:
            self.said[handshake.server_id] = handshake.address
            if not is_member:
                # A server that founds or grows a cluster speaks first; the answer needs a way
                # back. It may have joined after the configuration that this node has come to.
                self.foreign_nodes[handshake.server_id] = handshake.address

    def follow(self, members: Mapping[str, str], beside: frozenset[str]) -> None:
        """Dial `members` at their addresses, and others that are needed if they are known."""
        known = self.said | self.foreign_nodes | self.addresses
        self.addresses = {**members, **{peer: known[peer] for peer in beside if peer in known}}
        self._dial()

    def _dial(self) -> None:
        addresses = self.addresses or self.foreign_nodes
        detour = {id: address for id, address in self._detour.items() if id in addresses}
        self.network.set_peers(_dialable(addresses | detour))

    def reach_astray(self) -> None:
        """Dial a server that does not answer where it says that it is, in turns [RULES M7].

        A leader may have moved behind where this server's log has come to, and the log comes no
        farther while the leader has no answers. A server that was moved by a change alone says
        where it was before; one with edited files is where the log does not have it yet.
        """
        now = self.context.clock()
        if self._unreached_since:
            self.context.turns.review_by(now + DETOUR_SECONDS / 4)
        if now < self._looks_at:
            return
        self._looks_at = now + DETOUR_SECONDS / 4
        turned = False
        for id, address in (self.addresses or self.foreign_nodes).items():
            if id == self.context.id or self.network.is_connected(id):
                self._unreached_since.pop(id, None)
                continue
            since = self._unreached_since.setdefault(id, now)
            said = self.said.get(id, address)
            if now - since < DETOUR_SECONDS or (said == address and id not in self._detour):
                continue
            self._unreached_since[id] = now
            if self._detour.pop(id, None) is None:
                self._detour[id] = said
            turned = True
        if turned:
            self._dial()

    def client_address(self, id: str) -> str:
        """Return where clients reach a member, or nothing.

        One that answers other servers at another address than the log has, answers clients where
        this node's file says so.
        """
        member = self.context.server.configuration.member(id)
        given = {each.id: each.client_address for each in self.context.settings.first_members}
        if member and id in self._detour and given.get(id):
            return given[id]
        return member.client_address if member else ""


def _dialable(addresses: dict[str, str]) -> dict[str, str]:
    """Leave out what cannot be dialled: one bad address must not stop every member."""
    found = {}
    for server, address in addresses.items():
        try:
            parse_dial(address)
        except BadConfiguration as error:
            _log.error("{server} cannot be dialled: {error}", server=server, error=error)
        else:
            found[server] = address
    return found
