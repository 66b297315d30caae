"""The two collaborators of a `PeerNetwork`. It calls them in the reactor's thread."""

from __future__ import annotations

from zope.interface import Interface

from raft.core.messages import Message
from raft.transport.handshake import Handshake, Identity
from raft.transport.rejections import (
    Rejection,
)
from raft.transport.wire import SnapshotChunk, StateDigest


class IHandshakePolicy(Interface):
    """Decides what a node says in a handshake, and whom it accepts."""

    def describe(identity: Identity) -> Identity:
        """Return `identity` updated with the node's current term and membership."""

    def rejection(handshake: Handshake) -> Rejection | None:
        """Return why to reject a peer of the right cluster and version, or None to accept it."""

    def excluded_index(handshake: Handshake) -> int:
        """Return the index of the committed configuration without that peer, or 0."""

    def is_outlived(handshake: Handshake) -> bool:
        """Return whether a rejected peer should be told that its data directory is stale."""

    def is_member(id: str) -> bool:
        """Return whether `id` is a member.

        At the connection limit, non-members are closed first.
        """


class IPeerEvents(Interface):
    """Receives the events of the peer network. No method may raise."""

    def receive(sender: str, message: Message, records: bytes, chunk: SnapshotChunk | None) -> None:
        """Handle a message. The entries of an AppendEntries are in `records`, not yet verified."""

    def receive_alone(
        sender: str, message: Message, records: bytes, chunk: SnapshotChunk | None
    ) -> None:
        """Handle a steady-state message that was read alone. This is the fast path of `receive`."""

    def fragment_received(sender: str, term: int) -> None:
        """Handle a part of an incomplete message. It counts as contact with that leader."""

    def digest_received(sender: str, digest: StateDigest) -> None:
        """Handle the digest of another node's state."""

    def report_received(sender: str, content: bytes) -> None:
        """Handle another node's health report."""

    def connected(peer: str) -> None:
        """Handle a new connection over which messages can be sent to `peer`."""

    def disconnected(peer: str) -> None:
        """Handle the loss of the connection to `peer`. The last messages sent may be lost."""

    def overtook(peer: str, term: int, sequence: int) -> None:
        """A heartbeat is sent to `peer` ahead of large records. It is called within `send`."""

    def down(peer: str) -> None:
        """Handle a peer that is down: it has no connection left, and its host refuses new ones."""

    def foreign_node_refused(handshake: Handshake) -> None:
        """Handle the rejection of a node whose cluster, protocol version or id does not match."""

    def outlived(peer: str) -> None:
        """Handle a peer's report that this node's data directory is stale."""
