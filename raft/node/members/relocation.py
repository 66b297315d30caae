"""Keeps a node that has started at a new address from sending clients to the logged addresses.

Such a node was moved, or it is a copy of a host that still runs. In a copy's log, the addresses are
those of the original cluster, and a client that followed them would write there.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

from attrs import define
from twisted.logger import Logger

from raft.core.configuration import Member
from raft.node.context import NodeContext
from raft.transport.endpoints import is_same, readable
from raft.transport.peer.network import PeerNetwork

_log = Logger()


def _differs(own: str, logged: str) -> bool:
    """Return whether two addresses are both known, and not the same."""
    return bool(own and logged) and not is_same(own, logged)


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
    _own: Member = Member("")

    def begin(self, client_address: str, stored: str) -> None:
        """Compare the node's addresses with those in its log, and with the hint `stored`."""
        context = self.context
        own = self._own = Member(context.id, "", context.identity.address, client_address)
        if stored == self._hint:
            # If the log differs, then it has changed and the node has not, so this is no copy.
            return
        logged = context.server.configuration.member(own.id) or own
        # Earlier releases wrote no hint. Another client address alone is then no sign of a move.
        self.is_unconfirmed = _differs(own.peer_address, logged.peer_address) or (
            bool(stored) and _differs(own.client_address, logged.client_address)
        )
        if not self.is_unconfirmed:
            self.store(self._hint)
            return
        _log.warn(
            "{id} is at {own}, but its log has {logged}. In case it is a copy, it sends no client "
            "to a logged address that it cannot verify. If it has moved, run `raft member move "
            "{id} {own}`. A copy must not be able to reach the original cluster.",
            id=own.id,
            own=f"{readable(own.peer_address)} {readable(own.client_address)}".strip(),
            logged=f"{readable(logged.peer_address)} {readable(logged.client_address)}".strip(),
        )

    @property
    def _hint(self) -> str:
        return sha256(f"{self._own.peer_address} {self._own.client_address}".encode()).hexdigest()

    def update(self) -> None:
        """Confirm the move once the log has it, and that of each other member that has moved."""
        if not self.is_unconfirmed:
            return
        context = self.context
        others = (each for each in context.settings.first_members if each.id != context.id)
        for given in (self._own, *others):
            logged = context.server.configuration.member(given.id) or given
            has_moved = _differs(given.peer_address, logged.peer_address) or _differs(
                given.client_address, logged.client_address
            )
            # `[[members]]` is outdated if the member answers at its logged address.
            if has_moved and not self._is_at(logged):
                return
        self.is_unconfirmed = False
        self.store(self._hint)

    def _is_at(self, member: Member) -> bool:
        """Return whether this node is connected to `member` at that peer address."""
        return is_same(self.network.address_of(member.id), member.peer_address)

    def client_address(self, member: Member) -> str:
        """Return the address that clients may be given for `member` of the log, or ""."""
        if not self.is_unconfirmed:
            return member.client_address
        if member.id == self._own.id:
            return self._own.client_address
        if self._is_at(member):
            # The original refuses its copy, so this is the node's own cluster. But copies in a
            # network of their own may all have kept their peer addresses.
            return "" if self._has_only_new_client_address else member.client_address
        given = (each for each in self.context.settings.first_members if each.id == member.id)
        found = next(filter(self._is_at, given), None)
        is_new = found is not None and not is_same(found.client_address, member.client_address)
        return found.client_address if found and is_new else ""

    @property
    def _has_only_new_client_address(self) -> bool:
        own = self._own
        logged = self.context.server.configuration.member(own.id) or own
        is_new = _differs(own.client_address, logged.client_address)
        return is_new and not _differs(own.peer_address, logged.peer_address)
