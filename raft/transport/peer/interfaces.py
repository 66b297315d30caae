"""The two collaborators of a `PeerNetwork`. It calls them in the reactor's thread."""

from __future__ import annotations

from zope.interface import Interface

from raft.core.messages import Message
from raft.transport.handshake import Handshake, Identity
from raft.transport.wire import SnapshotChunk, StateDigest


class IHandshakePolicy(Interface):
    """Decides what a node says in a handshake, and whom it accepts."""

    def describe(identity: Identity) -> Identity:
        """Return `identity` with the node's present term and standing."""

    def rejection(handshake: Handshake) -> str | None:
        """Return why a peer whose cluster and version fit is refused; None accepts it."""

    def excluded_index(handshake: Handshake) -> int:
        """Return the index of the committed configuration without that peer, or 0."""

    def is_outlived(handshake: Handshake) -> bool:
        """Tell whether a refused peer is to learn that its cluster lives without it."""

    def is_member(id: str) -> bool:
        """Tell whether a server is a member. Others make room when connections are scarce."""


class IPeerEvents(Interface):
    """Takes what happens on the peer network. No method may raise."""

    def receive(sender: str, message: Message, records: bytes, chunk: SnapshotChunk | None) -> None:
        """Take a message. The entries of an AppendEntries are in `records`, not yet verified."""

    def receive_alone(
        sender: str, message: Message, records: bytes, chunk: SnapshotChunk | None
    ) -> None:
        """Take a steady-state message that was read alone: the fast path of `receive`."""

    def fragment_received(sender: str, term: int) -> None:
        """Take a part of a message that is still arriving; it counts as hearing that leader."""

    def digest_received(sender: str, digest: StateDigest) -> None:
        """Take the digest of another node's state."""

    def report_received(sender: str, content: bytes) -> None:
        """Take another node's report of its health."""

    def connected(peer: str) -> None:
        """Learn that messages can be sent to a peer."""

    def disconnected(peer: str) -> None:
        """Learn that they no longer can; the last ones may be lost."""

    def down(peer: str) -> None:
        """Learn that a peer has no connection left, and that its host refuses a new one."""

    def foreign_node_refused(handshake: Handshake) -> None:
        """Learn that a node of another cluster was refused."""

    def outlived(peer: str) -> None:
        """Learn from a peer that this node's cluster lives without it."""
