"""The node's side of the peer network: which component decides on handshakes and takes events."""

from __future__ import annotations

from functools import partial

from attrs import evolve, frozen
from twisted.logger import Logger
from zope.interface import implementer

from raft.core import events as ev
from raft.node.components import Components
from raft.node.members.cloned_directories import durable_term
from raft.node.members.founding import has_committed
from raft.transport.greeting import Greeting, Identity
from raft.transport.peer.interfaces import IHandshakePolicy, IPeerEvents

_log = Logger()


@implementer(IHandshakePolicy)
@frozen
class HandshakePolicy:
    """See `IHandshakePolicy`."""

    node: Components

    def describe(self, identity: Identity) -> Identity:
        """See `IHandshakePolicy`."""
        server = self.node.context.server
        return evolve(
            identity,
            term=durable_term(server),
            committed=has_committed(server),
            member_index=self.node.members.own_index,
            is_new=self.node.founding.is_open,
            withheld=tuple(sorted(self.node.upgrades.own_withheld(), reverse=True)[:16]),
        )

    def rejection(self, greeting: Greeting) -> str | None:
        """See `IHandshakePolicy`."""
        return self.node.members.judge(greeting)

    def excluded_index(self, greeting: Greeting) -> int:
        """See `IHandshakePolicy`."""
        return self.node.members.exclusion(greeting)

    def is_outlived(self, greeting: Greeting) -> bool:
        """See `IHandshakePolicy`."""
        return self.node.members.is_wrong_directory(greeting)

    def is_member(self, id: str) -> bool:
        """See `IHandshakePolicy`."""
        return self.node.is_member(id)


@implementer(IPeerEvents)
class PeerEvents:
    """See `IPeerEvents`. Its methods are those of the components, which saves a call a message."""

    def __init__(self, node: Components) -> None:
        self._turns = node.turns
        self.receive = node.turn.receive
        self.receive_alone = partial(node.turn.receive, is_alone=True)
        self.fragment_received = node.turn.contact
        self.digest_received = node.divergence.heard
        self.report_received = node.self_check.report_received
        self._node = node
        self.foreign_node_refused = node.founding.met_stranger
        self.outlived = node.founding.outlived

    def connected(self, peer: str) -> None:
        """See `IPeerEvents`."""
        self._node.founding.answered(peer)
        own, greeting = self._node.network.identity.engine, self._node.network.greeting_of(peer)
        if greeting is not None:
            self._node.versions.engines[peer] = greeting.engine
        if own and greeting is not None and greeting.engine not in ("", own):
            _log.warn(
                "{peer} runs {other}, and this node runs {own}; the same statement may store "
                "different values on them",
                peer=peer,
                other=greeting.engine,
                own=own,
            )

    def disconnected(self, peer: str) -> None:
        """See `IPeerEvents`."""
        self._turns.post(ev.Unreachable(peer))

    def down(self, peer: str) -> None:
        """See `IPeerEvents`."""
        self._turns.post(ev.PeerDown(peer))
