"""Checks with the other nodes whether an empty node may bootstrap the cluster [RULES M8, M9].

A first member that starts with an empty data directory may be new, or may have lost the votes and
entries that it had acknowledged. So before it campaigns or votes for the first time, it waits until
it has spoken with every other first member. A member that does not answer may be the last one with
the cluster's data, and only an operator can know that it is not. Being accepted by one member with
data proves nothing, because that member may have been down when this node's earlier directory was
pinned.

If any node says that the cluster has already run without this directory, both the core
(`raft.core.bootstrap`) and the operator are informed. A node that knows no members helps to
bootstrap only a cluster that was explicitly requested with `set_configuration`, because a cluster
that is bootstrapped from a file has first members with that same file.
"""

from __future__ import annotations

import math
import uuid
from typing import Any, Final

from attrs import Factory, define
from twisted.logger import Logger

from raft.core import bootstrap
from raft.core.events import SetStanding as Event
from raft.core.events import Standing
from raft.core.server import Server
from raft.node.context import NodeContext
from raft.transport.handshake import Handshake

_log = Logger()

WARN_TIMEOUTS: Final = 6.0
"""After this many election timeouts, a node logs which first members it is waiting for."""
MOST_INITIATORS: Final = 64
"""The maximum number of remembered nodes that are bootstrapping a cluster on request."""


def new_cluster_id() -> str:
    """Return the id for a cluster that is bootstrapped on request: a UUID with dashes."""
    return str(uuid.uuid4())


def is_ordered(cluster_id: str) -> bool:
    """Return whether this cluster was bootstrapped on request. A derived id has no dashes."""
    try:
        return str(uuid.UUID(cluster_id)) == cluster_id
    except ValueError:
        return False


def has_committed(server: Server) -> bool:
    """Return whether this node knows that a leader of its cluster has committed an entry.

    A leader's first entry is the second of the log, and no further configuration is appended before
    that is committed [RULES M2]. A newer configuration therefore proves it even after a restart.
    """
    return max(server.commit_index, server.log.configuration_index) > 1


@define(eq=False)
class BootstrapWatch:
    """Tracks what peers say about the cluster, until this node has an entry from a leader.

    Attributes:
        standing: whether the node may take part in a bootstrap, according to what it has heard.
    """

    context: NodeContext
    standing: Standing = Standing.FREE
    _warning: Any = None
    _awaited: set[str] = Factory(set)
    """First members that have not answered yet."""
    _initiators: set[str] = Factory(set)
    """On a node that knows no members: the nodes that are bootstrapping a cluster on request."""
    _is_logged: bool = False

    @property
    def is_open(self) -> bool:
        """Whether this node's log has never held a leader's entry, so it may still bootstrap."""
        return not bootstrap.has_history(self.context.server)

    @property
    def awaited(self) -> list[str]:
        """The first members that this node is still waiting for, sorted by id."""
        return sorted(self._awaited) if self.is_open else []

    def begin(self) -> None:
        """Determine at startup whether this node may take part in bootstrapping the cluster.

        A first member with a new log starts to wait for the other voters, and logs a warning if
        that takes long. The result is reported to the core.
        """
        context, server = self.context, self.context.server
        if not self.is_open:
            return
        members = server.configuration.members or context.settings.first_members
        if not members:
            self.standing = Standing.LATE
        elif not is_ordered(context.identity.cluster_id) or context.settings.first_members:
            self._awaited = {each.id for each in members if each.voter} - {context.id}
            delay = WARN_TIMEOUTS * context.settings.options.election_timeout_seconds
            self._warning = context.reactor.callLater(delay, self._warn)
        self._post_standing()

    def stop(self) -> None:
        """Cancel the timer of the warning about first members that have not answered."""
        if self._warning is not None and self._warning.active():
            self._warning.cancel()

    def _warn(self) -> None:
        # A member that refuses this node has answered, and `outlived` has logged the remedy.
        if (awaited := self.awaited) and self.standing is not Standing.OUTLIVED:
            _log.warn(
                "{id} is waiting for {awaited} before it bootstraps the cluster, because a "
                "missing node may have data that this node has lost. Start it. If the cluster has "
                "run before, let this node join again. Only if the cluster is new and that node "
                "will never start, remove it from [[members]] in all files, and restart the nodes.",
                id=self.context.id,
                awaited=" and ".join(awaited),
            )

    def ordered(self) -> None:
        """Allow a bootstrap, because it was explicitly requested at this node."""
        self.standing = Standing.FREE
        self._post_standing()

    def handshake_received(self, handshake: Handshake) -> None:
        """Learn about the cluster from a peer's handshake, whether or not the peer is accepted."""
        ours, theirs = self.context.identity.cluster_id, handshake.cluster_id
        if not self.is_open or (ours and theirs != ours):
            return
        if handshake.is_new:
            # The peer is new too, so it has no data that this node could have lost.
            self.answered(handshake.server_id)
        if not ours:
            self._record_initiator(handshake)
        elif handshake.excluded_index:
            self.outlived(handshake.server_id)
        elif handshake.committed and self.standing is Standing.FREE:
            self.standing = Standing.LATE
            self._post_standing()

    def met_foreign_node(self, handshake: Handshake) -> None:
        """Stop waiting for a first member with a different configuration, if it has no data."""
        if handshake.is_new:
            self.answered(handshake.server_id)

    def _record_initiator(self, handshake: Handshake) -> None:
        id, known = handshake.server_id, len(self._initiators)
        self._initiators.discard(id)
        if is_ordered(handshake.cluster_id) and len(self._initiators) < MOST_INITIATORS:
            self._initiators.add(id)
        if len(self._initiators) != known:
            self._post_standing()

    def answered(self, peer: str) -> None:
        """Stop waiting for `peer`, which has had the opportunity to object to the bootstrap."""
        if peer in self._awaited:
            self._awaited.discard(peer)
            self._post_standing()

    def outlived(self, peer: str) -> None:
        """Handle `peer`'s report that the cluster has run without this node's data directory.

        A node that has no entry from a leader yet then neither campaigns nor votes, and logs the
        remedy once. Any other node ignores the report.
        """
        if not self.is_open or not self.context.identity.cluster_id:
            return
        # A node that was started empty and without first members is already waiting to join.
        if not self._is_logged and self.context.server.configuration.members:
            self._is_logged = True
            _log.warn(
                "{id} has only its initial configuration, but {peer} knows that the cluster has "
                "already run without this data directory, so {id} stands for no election and "
                "votes for nobody. Remove it from the cluster (raft member remove {id}), empty "
                "its data directory, take [[members]] out of its file, start it, and let it join "
                "(raft join). If {peer} belongs to another cluster, stop it or correct its address "
                "in [[members]] instead, and restart {id}.",
                id=self.context.id,
                peer=peer,
            )
        self.standing = Standing.OUTLIVED
        self._post_standing()

    def _post_standing(self) -> None:
        """Report to the core whether this node may bootstrap, and whether it must wait first."""
        left = math.inf if self._awaited else 0.0
        self.context.turns.post(Event(self.standing, left, frozenset(self._initiators)))
