"""Chooses the address at which each member is dialled: that in the log, or one it announced."""

from __future__ import annotations

import math
from collections.abc import Mapping

from attrs import Factory, define
from twisted.logger import Logger

from raft.errors import BadConfiguration
from raft.node.context import NodeContext
from raft.transport.endpoints import is_same, parse_dial
from raft.transport.handshake import Handshake
from raft.transport.peer.network import PeerNetwork

_log = Logger()

DETOUR_SECONDS = 1.0
"""After this long without a connection, a node's other known address is tried."""


@define(eq=False)
class Connections:
    """Gives the peer network the nodes to dial, and their addresses.

    Attributes:
        said: by node id, the address that the node announced, or that the configuration file gives.
        foreign_nodes: by node id, the address of each non-member that has dialled this node.
        addresses: by node id, the address of each member and of other nodes that are still needed.
    """

    context: NodeContext
    network: PeerNetwork
    said: dict[str, str] = Factory(dict)
    foreign_nodes: dict[str, str] = Factory(dict)
    addresses: dict[str, str] = Factory(dict)
    _detour: dict[str, str] = Factory(dict)
    """The alternative address in use for each node that did not answer at its logged one."""
    _unreached_since: dict[str, float] = Factory(dict)
    _check_at: float = -math.inf
    """The time at which the unreachable members are checked again."""

    def heard(self, handshake: Handshake, is_member: bool) -> None:
        """Remember the address that a node announces in its handshake.

        For a non-member, the address is also added to `foreign_nodes`, so that it can get replies.
        """
        if handshake.address:
            self.said[handshake.server_id] = handshake.address
            if not is_member:
                # A node that bootstraps or extends a cluster connects first, and this node needs an
                # address for its replies. The node may also have joined after the latest
                # configuration in this node's log.
                self.foreign_nodes[handshake.server_id] = handshake.address

    def update(self, members: Mapping[str, str], beside: frozenset[str]) -> None:
        """Dial `members` at their addresses, and the non-members in `beside` at known ones."""
        known = self.said | self.foreign_nodes | self.addresses
        self.addresses = {**members, **{peer: known[peer] for peer in beside if peer in known}}
        self._dial()

    def _dial(self) -> None:
        addresses = self.addresses or self.foreign_nodes
        detour = {id: address for id, address in self._detour.items() if id in addresses}
        self.network.set_peers(_dialable(addresses | detour))

    def try_other_addresses(self) -> None:
        """Alternate between an unreachable node's logged and announced addresses [RULES M7].

        Either address can be the right one. A leader may have moved in an entry that this node's
        log lacks, and the log cannot advance until the leader gets replies. A node that was moved
        only by a membership change still announces its old address, while one whose file was edited
        is at an address that the log does not have yet.

        This also replaces the connections on which a peer answers nothing.
        """
        now = self.context.clock()
        if self._unreached_since:
            self.context.turns.request_checks_by(now + DETOUR_SECONDS / 4)
        if now < self._check_at:
            return
        self._check_at = now + DETOUR_SECONDS / 4
        self.network.renew_silent(now)
        turned = False
        for id, address in (self.addresses or self.foreign_nodes).items():
            if id == self.context.id or self.network.is_connected(id):
                if self._unreached_since.pop(id, None) is not None:
                    turned |= self._keep_reached(id, address)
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

    def _keep_reached(self, id: str, logged: str) -> bool:
        """Stay with the address that has worked, and return whether it is not the last one tried.

        A slow attempt can succeed after the other address has had its turn.
        """
        reached, tried = self.network.address_of(id), self._detour.get(id, logged)
        if reached == logged:
            self._detour.pop(id, None)
        elif reached == self.said.get(id):
            self._detour[id] = reached
        return self._detour.get(id, logged) != tried

    def client_address(self, id: str) -> str:
        """Return the client address of member `id`, or "" if it is not known.

        If the member is being dialled at an address other than the logged one, the client address
        from this node's configuration file is used.
        """
        server = self.context.server
        # A leader that is being removed is only in the configuration before the latest.
        earlier = (each.member(id) for _, each in reversed(server.log.configurations))
        member = server.configuration.member(id) or next(filter(None, earlier), None)
        given = {each.id: each.client_address for each in self.context.settings.first_members}
        if member is None:
            return ""
        if id in self._detour and given.get(id) and not is_same(given[id], member.client_address):
            return given[id]
        return self.context.client_address(member)


def _dialable(addresses: dict[str, str]) -> dict[str, str]:
    """Leave out invalid addresses, because one of them must not stop every member."""
    found = {}
    for server, address in addresses.items():
        try:
            parse_dial(address)
        except BadConfiguration as error:
            _log.error(
                "{server} cannot be dialled: {error}. Correct its peer address with `raft member "
                "move`",
                server=server,
                error=error,
            )
        else:
            found[server] = address
    return found
