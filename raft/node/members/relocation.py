"""Keeps a node that has started at a new address from sending clients to the logged addresses.

Such a node was moved, or it is a copy of a host that still runs. In a copy's log, the addresses are
those of the original cluster, and a client that followed them would write there.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Final

from attrs import Factory, define
from twisted.logger import Logger

from raft.core.configuration import Member
from raft.node.context import NodeContext
from raft.transport.endpoints import is_same, readable
from raft.transport.handshake import Handshake
from raft.transport.peer.network import PeerNetwork

_log = Logger()

MOVED: Final = "moved"
"""The hint of a node whose new peer address is not confirmed."""


def _differs(own: str, logged: str) -> bool:
    """Return whether two addresses are both known, and not the same."""
    return bool(own and logged) and not is_same(own, logged)


def _is_elsewhere(given: Member, logged: Member) -> bool:
    return _differs(given.peer_address, logged.peer_address) or _differs(
        given.client_address, logged.client_address
    )


@define(eq=False)
class Relocation:
    """Decides which client address a node names for each member.

    Attributes:
        store: writes the hint from which the next start learns this node's last confirmed address.
        is_unconfirmed: whether the node has started at an address that the log does not confirm.
    """

    context: NodeContext
    network: PeerNetwork
    store: Callable[[str], None]
    is_unconfirmed: bool = False
    _has_new_peer_address: bool = False
    _own: Member = Member("")
    _announced: dict[str, str] = Factory(dict)

    def begin(self, client_address: str, stored: str) -> None:
        """Compare the node's addresses with those in its log, and with the hint `stored`."""
        context = self.context
        own = self._own = Member(context.id, "", context.identity.address, client_address)
        if stored == self._hint:
            # If the log differs, then it has changed and the node has not, so this is no copy.
            return
        logged = self._logged(own)
        self._has_new_peer_address = stored == MOVED or _differs(
            own.peer_address, logged.peer_address
        )
        # Earlier releases wrote no hint. Another client address alone is then no sign of a move.
        self.is_unconfirmed = self._has_new_peer_address or bool(stored)
        if not self.is_unconfirmed:
            self.store(self._hint)
        elif self._has_new_peer_address and stored != MOVED:
            # The log may get this node's move first. A restart must still wait for the others'.
            self.store(MOVED)
        if self.is_unconfirmed and _is_elsewhere(own, logged):
            _log.warn(
                "{id} is at {own}, but its log has {logged}. In case it is a copy, it sends "
                "clients only to members that it has met since its start. If it has moved, run "
                "`raft member move {id} {own}`. A copy must not be able to reach the original "
                "cluster.",
                id=own.id,
                own=f"{readable(own.peer_address)} {readable(own.client_address)}".strip(),
                logged=f"{readable(logged.peer_address)} {readable(logged.client_address)}".strip(),
            )

    @property
    def _hint(self) -> str:
        return sha256(f"{self._own.peer_address} {self._own.client_address}".encode()).hexdigest()

    def _logged(self, given: Member) -> Member:
        return self.context.server.configuration.member(given.id) or given

    def _given(self, id: str) -> Member:
        """Return the entry of `[[members]]` for node `id`, or one without addresses."""
        found = (each for each in self.context.settings.first_members if each.id == id)
        return next(found, Member(id))

    def update(self) -> None:
        """Confirm the move once the log has it, and that of each other member that has moved."""
        if not self.is_unconfirmed or _is_elsewhere(self._own, self._logged(self._own)):
            return
        for logged in self.context.server.configuration.members:
            if logged.id == self._own.id or not _is_elsewhere(self._given(logged.id), logged):
                continue
            # `[[members]]` is outdated if the member itself is at its logged addresses.
            announced = self._announced.get(logged.id, "")
            if not self._is_at(logged) or _differs(announced, logged.client_address):
                return
        self.is_unconfirmed = self._has_new_peer_address = False
        self.store(self._hint)

    def is_moved(self, id: str) -> bool:
        """Return whether the file has a new peer address for this node, and for member `id` too.

        The original of that member would take this copy for a node of its cluster that is down.
        """
        given = self._given(id)
        return self._has_new_peer_address and _differs(
            given.peer_address, self._logged(given).peer_address
        )

    def _is_at(self, member: Member) -> bool:
        """Return whether this node is connected to `member` at that peer address."""
        return is_same(self.network.address_of(member.id), member.peer_address)

    def heard(self, handshake: Handshake) -> None:
        """Remember the client address that an accepted member has announced."""
        if self.is_unconfirmed and self.context.server.configuration.member(handshake.server_id):
            self._announced[handshake.server_id] = handshake.client_address

    def client_address(self, member: Member) -> str:
        """Return the address that clients may be given for `member` of the log, or ""."""
        if not self.is_unconfirmed:
            return member.client_address
        if member.id == self._own.id:
            return self._own.client_address
        # A member of an earlier release announces none, and nor does one that does not know it.
        known = filter(self._is_at, (member, self._given(member.id)))
        return self._announced.get(member.id) or next(known, Member(member.id)).client_address
