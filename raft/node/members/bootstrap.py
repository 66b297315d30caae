"""What the others say of a node that has nothing but its founding configuration [RULES M8, M9].

A first member that starts with an empty data directory may be new, or may have lost what it had
voted and acknowledged. It asks: before its first candidacy, and its first vote, it waits until it
has spoken with every other first member. One that does not answer may be the last to have the
cluster's data, and only a person can know that it has none. A member with data that lets it in is
no proof: it may have been away when this node's earlier directory was pinned.

If any server of the cluster says that the cluster has lived without it, the core is told so
(`raft.core.founding`), and the operator. A node that knows no members helps to found only what
somebody has ordered: a node that founds by its file has first members with the same file.
"""

from __future__ import annotations

import math
import uuid
from typing import Any, Final

from attrs import Factory, define
from twisted.logger import Logger

from raft.core import founding
from raft.core.events import Founding as Event
from raft.core.events import Standing
from raft.core.server import Server
from raft.node.context import NodeContext
from raft.transport.handshake import Handshake

_log = Logger()

WARN_TIMEOUTS: Final = 6.0
"""After this many election timeouts a founder says for which first members it waits."""
MOST_FOUNDERS: Final = 64
"""This many servers that found a cluster by an order are remembered."""


def new_cluster_id() -> str:
    """Return an id for a cluster that is founded by an order: a UUID with its dashes."""
    return str(uuid.uuid4())


def is_ordered(cluster_id: str) -> bool:
    """Tell whether a cluster of this id was founded by an order; a derived id has no dashes."""
    try:
        return str(uuid.UUID(cluster_id)) == cluster_id
    except ValueError:
        return False


def has_committed(server: Server) -> bool:
    """Tell whether a leader of this server's cluster has committed an entry, as far as it knows.

    The first is the second of the log, and no configuration follows the first one before that
    [RULES M2]: so a log with a newer configuration proves it also after a restart.
    """
    return max(server.commit_index, server.log.configuration_index) > 1


@define(eq=False)
class FoundingWatch:
    """What one node has heard, as long as it has no entry of a leader; nothing concerns it later.

    Attributes:
        standing: what it is by that.
    """

    context: NodeContext
    standing: Standing = Standing.FREE
    _warning: Any = None
    _awaited: set[str] = Factory(set)
    """First members that have not answered yet."""
    _founders: set[str] = Factory(set)
    """Servers that found a cluster by an order, for a node that knows no members."""
    _is_told: bool = False

    @property
    def is_open(self) -> bool:
        """Whether this node is without a history."""
        return not founding.has_history(self.context.server)

    @property
    def awaited(self) -> list[str]:
        """The first members for which it waits, in order."""
        return sorted(self._awaited) if self.is_open else []

    def begin(self) -> None:
        """Look at what this node has when it starts, before it founds anything."""
        context, server = self.context, self.context.server
        if not self.is_open:
            return
        members = server.configuration.members or context.settings.first_members
        if not members:
            self.standing = Standing.LATE
        elif not is_ordered(context.identity.cluster_id) or context.settings.first_members:
            self._awaited = {each.id for each in members if each.voter} - {context.id}
            patience = WARN_TIMEOUTS * context.settings.options.election_timeout_seconds
            self._warning = context.reactor.callLater(patience, self._warn)
        self._tell()

    def stop(self) -> None:
        """Warn no more."""
        if self._warning is not None and self._warning.active():
            self._warning.cancel()

    def _warn(self) -> None:
        if awaited := self.awaited:
            _log.warn(
                "{id} founds no cluster before {awaited} has answered: it may have data that this "
                "node has lost. Start it. If it will never come, take it out of [[members]] in the "
                "files of all others, and start them again.",
                id=self.context.id,
                awaited=" and ".join(awaited),
            )

    def ordered(self) -> None:
        """Found a cluster because somebody ordered it: this node is its first founder."""
        self.standing = Standing.FREE
        self._tell()

    def handshake_received(self, handshake: Handshake) -> None:
        """Take what another server says of the cluster, whether it is let in or not."""
        ours, theirs = self.context.identity.cluster_id, handshake.cluster_id
        if not self.is_open or (ours and theirs != ours):
            return
        if handshake.is_new:
            # It has nothing that this node could have lost, whether it is let in or not.
            self.answered(handshake.server_id)
        if not ours:
            self._note_founder(handshake)
        elif handshake.excluded_index:
            self.outlived(handshake.server_id)
        elif handshake.committed and self.standing is Standing.FREE:
            self.standing = Standing.LATE
            self._tell()

    def met_foreign_node(self, handshake: Handshake) -> None:
        """Wait for no first member with another file, if it has no data that could be lost."""
        if handshake.is_new:
            self.answered(handshake.server_id)

    def _note_founder(self, handshake: Handshake) -> None:
        id, known = handshake.server_id, len(self._founders)
        self._founders.discard(id)
        if is_ordered(handshake.cluster_id) and len(self._founders) < MOST_FOUNDERS:
            self._founders.add(id)
        if len(self._founders) != known:
            self._tell()

    def answered(self, peer: str) -> None:
        """Take note that `peer` has let this node in: it had the chance to object."""
        if peer in self._awaited:
            self._awaited.discard(peer)
            self._tell()

    def outlived(self, peer: str) -> None:
        """Take it from `peer` that the cluster has lived without this server's data directory."""
        if not self.is_open or not self.context.identity.cluster_id:
            return
        if not self._is_told:
            self._is_told = True
            _log.warn(
                "{id} has nothing but its founding configuration, and {peer} knows that the "
                "cluster has lived without it: it stands for no election and votes for nobody. "
                "Remove it from the cluster (raft member remove {id}), empty its data directory, "
                "take [[members]] out of its file, start it, and let it join (raft join). Only "
                "if {peer} belongs to another cluster, correct its address in [[members]].",
                id=self.context.id,
                peer=peer,
            )
        self.standing = Standing.OUTLIVED
        self._tell()

    def _tell(self) -> None:
        """Tell the core what this node is by what it has heard."""
        left = math.inf if self._awaited else 0.0
        self.context.turns.post(Event(self.standing, left, frozenset(self._founders)))
