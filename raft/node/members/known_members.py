"""Admits or refuses peers, and pins each member to the incarnation of its data directory."""

from __future__ import annotations

from collections.abc import Callable

from attrs import Factory, define
from twisted.logger import Logger

from raft.core import elections, membership
from raft.core import events as ev
from raft.core.configuration import Configuration, Member
from raft.core.roles import Leader
from raft.core.server import Server
from raft.errors import BadConfiguration
from raft.node.context import NodeContext
from raft.node.members.bootstrap import BootstrapWatch, new_cluster_id
from raft.node.members.checks import check_first_members
from raft.node.members.connections import Connections
from raft.node.members.directory_checks import ClonedDirectories, KnownStarts
from raft.transport.handshake import Handshake
from raft.transport.peer.network import PeerNetwork
from raft.transport.rejections import (
    OTHER_INCARNATION,
    REJOIN,
    Rejection,
    RejectionKind,
)

_log = Logger()

_NOBODY: frozenset[str] = frozenset()

MOST_HEARD = 1024
"""Once this many nodes are remembered, further non-members are not."""

REMEDY = f"its data directory was wiped, swapped or copied: {REJOIN}"

RejectionReason = Callable[[Handshake], Rejection | None]
"""Returns the reason to refuse a peer, or None to accept it."""


@define(eq=False)
class KnownMembers:
    """Tracks a node's configuration, and pins the members that it has met [RULES M7].

    Attributes:
        rejection_reasons: further checks of a handshake, which run in order after the built-in
            ones.
        join_cluster: durably adopts a cluster id for this node.
        heard: by node id, the incarnation in its handshake.
        clusters: by node id, the cluster id in its handshake. A node without a cluster adopts its
            leader's.
    """

    context: NodeContext
    network: PeerNetwork
    bootstrap: BootstrapWatch
    clones: ClonedDirectories
    starts: KnownStarts
    connections: Connections
    rejection_reasons: tuple[RejectionReason, ...]
    join_cluster: Callable[[str], None]
    heard: dict[str, str] = Factory(dict)
    clusters: dict[str, str] = Factory(dict)
    _followed: Configuration | None = None
    _beside: frozenset[str] = _NOBODY
    """The non-members to which a connection is still needed."""
    _was_member: bool = False
    _dismissed: tuple[int, frozenset[str]] = (0, _NOBODY)
    _is_logged: bool = False
    """Whether this node's removal has been logged."""
    _is_other: bool = False
    """Whether the latest configuration names another incarnation of this node."""
    _unpinned: bool = False
    _asked: tuple[int, Configuration | None, dict[str, str]] = (0, None, {})
    """(term, configuration, incarnations) of the last request to the core to pin members."""

    def check_handshake(self, handshake: Handshake) -> Rejection | None:
        """Return the reason to refuse a peer, or None to accept it [RULES M7, M9].

        A peer with a diverged state is refused too, for as long as this process runs, because the
        mark in its own directory may have been lost.

        The incarnation, start history, cluster id and address of an accepted peer are remembered.
        """
        context, id = self.context, handshake.server_id
        member = context.server.configuration.member(id)
        self.bootstrap.handshake_received(handshake)
        for rejection_reason in (
            self.is_another,
            self.starts.rejection_reason,
            lambda each: self.clones.rejection_reason(each, REJOIN),
            *self.rejection_reasons,
        ):
            if (reason := rejection_reason(handshake)) is not None:
                return reason
        if member is None and len(self.heard) >= MOST_HEARD:
            # Remember nothing more, or anything that can connect could fill the memory with ids.
            return None
        self.heard[id] = handshake.incarnation
        self.clones.let_in(handshake)
        if not self.starts.see(handshake):
            return Rejection(
                RejectionKind.OTHER, "the disk of the node that was dialled has failed"
            )
        self.clusters[id] = handshake.cluster_id
        self._unpinned = self._has_unpinned()
        self.connections.heard(handshake, is_member=member is not None)
        if handshake.address and member is None:
            self._followed = None
        if handshake.excluded_index:
            context.turns.post(ev.Excluded(handshake.excluded_index))
        context.turns.request_checks()
        return None

    def is_wrong_directory(self, handshake: Handshake) -> bool:
        """Return whether a peer is refused because the cluster knows another directory for it."""
        return (
            self.is_another(handshake) is not None
            or self.starts.rejection_reason(handshake) is not None
        )

    def is_another(self, handshake: Handshake) -> Rejection | None:
        """Return a reason if the peer is not the pinned incarnation of its id, or None [RULES M7].

        A non-voter does not check this, because it may be replaying a part of the log in which its
        current leader had another incarnation. That is safe: it requests no votes, and counts no
        acknowledgements.

        A peer is also accepted if a committed configuration names it that is newer than any in this
        node's log. It has then rejoined under the same id, and may be the leader. However this node
        counts its votes, the peer never votes for a log that lacks that configuration. A removed
        node cannot name such a configuration.
        """
        server = self.context.server
        member = server.configuration.member(handshake.server_id)
        if member is None or member.incarnation in ("", handshake.incarnation):
            return None
        if not server.is_voter or handshake.member_index > server.log.configuration_index:
            return None
        return Rejection(
            RejectionKind.STALE_DIRECTORY,
            f"node {handshake.server_id!r} {OTHER_INCARNATION} {member.incarnation}, not "
            f"{handshake.incarnation}; {REMEDY}",
        )

    @property
    def own_index(self) -> int:
        """The index of the committed configuration if it names this node's incarnation, or 0."""
        server = self.context.server
        index, committed = server.log.configuration_at(server.commit_index)
        me = committed.member(self.context.id)
        return index if me and me.incarnation == self.context.identity.incarnation else 0

    def exclusion(self, handshake: Handshake) -> int:
        """Return the index of the committed configuration that excludes the peer, or 0 [RULES M6].

        Only a node in contact with a leader reports this. Others may not know yet that the peer has
        joined.
        """
        server = self.context.server
        index, committed = server.log.configuration_at(server.commit_index)
        is_outsider = self._is_outsider(handshake.server_id)
        knows = is_outsider and elections.heard_leader(server, handshake.server_id)
        return index if knows and committed.members else 0

    def _is_outsider(self, id: str) -> bool:
        """Return whether node `id` is in neither the committed nor the latest configuration."""
        server = self.context.server
        _, committed = server.log.configuration_at(server.commit_index)
        return not (
            committed.member(id)
            or server.configuration.member(id)
            or id in server.configuration.ids
            or id in self._beside
        )

    def _dismiss(self, server: Server) -> None:
        """Disconnect removed nodes, so that they learn of their removal when they reconnect."""
        done = server.reported_configuration, self._beside
        if self._dismissed != done and server.configuration.members:
            self._dismissed = done
            self.network.dismiss(self._is_outsider, "this node is no longer a member")

    def update(self) -> None:
        """Bring the connections in line with the latest configuration, at the end of a turn.

        A leader also pins members, which records the ids of their data directories in the log. A
        node without a cluster id adopts its leader's, and a removed node logs its removal.
        """
        context, server = self.context, self.context.server
        configuration = server.configuration
        beside = self._still_needed(server)
        if configuration is not self._followed or beside != self._beside:
            if isinstance(server.state, Leader):
                self._forget_returning(configuration)
            self._followed, self._beside = configuration, beside
            self._check_own_incarnation(configuration)
            if (own := configuration.member(context.id)) is not None:
                self._was_member = self._is_own(own)
            members = {m.id: m.peer_address for m in configuration.members if m.peer_address}
            # A node that this log has removed may be the leader by now, and needs replies.
            self.connections.update(members, beside)
            self.heard[context.id] = context.identity.incarnation
            self._unpinned = self._has_unpinned()
            self.starts.note()
            # Disconnect a peer that was accepted before its id was pinned to another directory.
            self.network.reauthorize(self.is_another)
        self.connections.try_other_addresses()
        is_out = self._was_member and context.id not in configuration.ids
        if is_out or server.excluded_index or self._is_logged:
            self._log_removal()
        self._dismiss(server)
        if self._unpinned and membership.may_change(server):
            self._pin()
        leader = server.leader_id
        if leader and not context.identity.cluster_id and self.clusters.get(leader):
            self.join_cluster(self.clusters[leader])

    @property
    def is_removed(self) -> bool:
        """Whether this node was a member, but is not in the committed configuration [RULES M6]."""
        server = self.context.server
        if server.excluded_index:
            return True
        index, configuration = server.log.configuration_at(server.commit_index)
        if (
            not index
            or configuration.member(self.context.id)
            or server.configuration.ids & {server.id}
        ):
            return False
        # A node that joins under a former member's id meets that member's removal in the log.
        named = (each.member(self.context.id) for _, each in reversed(server.log.configurations))
        last = next(filter(None, named), None)
        return self._was_member if last is None else self._is_own(last)

    def _is_own(self, member: Member) -> bool:
        return member.incarnation in ("", self.context.identity.incarnation)

    def _log_removal(self) -> None:
        is_removed = self.is_removed
        if is_removed and not self._is_logged:
            _log.warn(
                "{id} was removed from the cluster: it no longer votes or receives entries. Stop "
                "it. To let it join again, start it with an empty data directory.",
                id=self.context.id,
            )
        self._is_logged = is_removed

    def _still_needed(self, server: Server) -> frozenset[str]:
        """Return the non-members to which this node must stay connected [RULES M6].

        A leader keeps replicating to departing members until they know of their removal. A follower
        needs its leader, which may itself be departing, or may have joined after the latest
        configuration in this node's log. The same holds for a candidate, so a node without a leader
        needs every node that has dialled it. Its vote may be the one that completes a majority.
        """
        state = server.state
        if isinstance(state, Leader):
            return frozenset(state.departing) if state.departing else _NOBODY
        leader, configuration = server.leader_id, server.configuration
        if leader is None and configuration.members:
            return frozenset(id for id in self.network.callers() if not configuration.member(id))
        if leader is None or configuration.member(leader) is not None:
            return _NOBODY
        return frozenset((leader,))

    def _forget_returning(self, configuration: Configuration) -> None:
        """Require a new handshake of each node that is added again while it is still departing.

        Its connections may be dead ones of a process that has been replaced, with a new directory.
        """
        ids = {each.id for each in configuration.members if not each.incarnation} & self._beside
        for id in ids:
            self.heard.pop(id, None)
        if ids:
            self.network.dismiss(ids.__contains__, "this node is being added again")

    def _pin(self) -> None:
        """Ask the core to pin the incarnations of the unpinned members that are connected.

        A disconnected member may have a new directory by now. Pinning its old incarnation would
        lock out a node that was removed, wiped and added again.
        """
        context, server = self.context, self.context.server
        unpinned = [member.id for member in server.configuration.members if not member.incarnation]
        present = {
            id: self.heard[id]
            for id in sorted(unpinned)
            if id in self.heard and (id == context.id or self.network.is_connected(id))
        }
        asking = (server.current_term, server.configuration, present)
        if present and self._asked != asking:
            self._asked = asking
            context.turns.post(ev.PinIncarnations(tuple(present.items())))

    def _has_unpinned(self) -> bool:
        configuration = self.context.server.configuration
        return any(not m.incarnation and m.id in self.heard for m in configuration.members)

    def _check_own_incarnation(self, configuration: Configuration) -> None:
        """Log once that the configuration names an earlier incarnation of this node.

        This happens while a node that has rejoined under its old id is catching up. It does not
        vote until then.
        """
        me, mine = configuration.member(self.context.id), self.context.identity.incarnation
        is_other = bool(me and me.incarnation and me.incarnation != mine)
        if me and is_other and not self._is_other:
            _log.info(
                "The data directory of {id} has the id (incarnation) {mine}, but the "
                "configuration in its log so far names another one, {theirs}. The node does not "
                "vote until the log names its current directory. If no leader adds it, {remedy}.",
                id=me.id,
                mine=mine,
                theirs=me.incarnation,
                remedy=REJOIN,
            )
        self._is_other = is_other

    def found(self, members: tuple[Member, ...]) -> None:
        """Bootstrap a cluster of `members` from this empty node.

        This generates and stores a cluster id, and queues the bootstrap for the next turn.

        Raises:
            BadConfiguration: the node already has a log or a cluster, or is not among `members`.
        """
        context, server = self.context, self.context.server
        if server.log.last_index or server.current_term or context.identity.cluster_id:
            raise BadConfiguration(
                f"{context.id} belongs to cluster {context.identity.cluster_id or '?'} already; a "
                "cluster is bootstrapped only once, from an empty node"
            )
        check_first_members(members, context.id)
        self.join_cluster(new_cluster_id())
        self.bootstrap.ordered()
        context.turns.post(ev.Bootstrap(Configuration(members)))
