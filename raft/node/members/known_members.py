"""The members as this node knows them: which servers are let in, and which are pinned."""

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
from raft.node.members.bootstrap import FoundingWatch, new_cluster_id
from raft.node.members.checks import check_founders
from raft.node.members.connections import Connections
from raft.node.members.directory_checks import REJOIN, ClonedDirectories, KnownStarts
from raft.transport.handshake import Handshake
from raft.transport.peer.network import PeerNetwork

_log = Logger()

_NOBODY: frozenset[str] = frozenset()

MOST_HEARD = 1024
"""How many servers are remembered that are no members."""

REMEDY = f"its data directory was wiped, swapped or copied: {REJOIN}"

RejectionReason = Callable[[Handshake], str | None]
"""Returns why a server is not let in, or None."""


@define(eq=False)
class KnownMembers:
    """Follows the configuration of one node, and pins the members that it has met [RULES M7].

    Attributes:
        objections: are asked in their order, behind those that are known here.
        join_cluster: lets this node belong to a cluster from here on, durably.
        heard: server id -> incarnation, as each said in its greeting.
        clusters: server id -> cluster id, for a node that belongs to no cluster yet.
    """

    context: NodeContext
    network: PeerNetwork
    founding: FoundingWatch
    clones: ClonedDirectories
    starts: KnownStarts
    connections: Connections
    rejection_reasons: tuple[RejectionReason, ...]
    join_cluster: Callable[[str], None]
    heard: dict[str, str] = Factory(dict)
    clusters: dict[str, str] = Factory(dict)
    _followed: Configuration | None = None
    _beside: frozenset[str] = _NOBODY
    """Servers that are no members and still connected."""
    _was_member: bool = False
    _dismissed: tuple[int, frozenset[str]] = (0, _NOBODY)
    _is_told: bool = False
    """Whether the log says that this server was removed."""
    _is_other: bool = False
    """Whether the latest configuration names another incarnation of this server."""
    _unpinned: bool = False
    _asked: tuple[int, Configuration | None, dict[str, str]] = (0, None, {})
    """In which term, of which configuration, and which members the core was last asked to pin."""

    def check_handshake(self, handshake: Handshake) -> str | None:
        """Return why a server is not let in, or None [RULES M7, M9].

        A server with a diverged state is refused here too, as long as this process runs: it may
        have lost its own mark.
        """
        context, id = self.context, handshake.server_id
        member = context.server.configuration.member(id)
        self.founding.handshake_received(handshake)
        for rejection_reason in (
            self.is_another,
            self.starts.rejection_reason,
            lambda each: self.clones.rejection_reason(each, REJOIN),
            *self.rejection_reasons,
        ):
            if (reason := rejection_reason(handshake)) is not None:
                return reason
        if member is None and len(self.heard) >= MOST_HEARD:
            # Otherwise anything that can dial could fill this node's memory with names.
            return None
        self.heard[id] = handshake.incarnation
        self.clones.let_in(handshake)
        if not self.starts.see(handshake):
            return "the disk of the server that was dialled has failed"
        self.clusters[id] = handshake.cluster_id
        self._unpinned = self._has_unpinned()
        self.connections.heard(handshake, is_member=member is not None)
        if handshake.address and member is None:
            self._followed = None
        if handshake.excluded_index:
            context.turns.post(ev.Excluded(handshake.excluded_index))
        context.turns.review()
        return None

    def is_wrong_directory(self, handshake: Handshake) -> bool:
        """Tell whether a server is refused because another directory of it lives, or has lived."""
        return (
            self.is_another(handshake) is not None
            or self.starts.rejection_reason(handshake) is not None
        )

    def is_another(self, handshake: Handshake) -> str | None:
        """Return why this is not the member of its name, if so [RULES M7].

        A non-voter may have come to a part of the log where the leader that sends it was
        another. It can wait: it asks nobody for a vote, and nobody's acknowledgement counts for it.

        Nor is it another that a configuration names that was committed behind the latest one that
        this server has, committed or not: it joined since, under that id, and may lead. Whatever
        this server's own configuration makes of its votes, it gives none to a log without that
        entry. A removed server that tells of its past names no such entry.
        """
        server = self.context.server
        member = server.configuration.member(handshake.server_id)
        if member is None or member.incarnation in ("", handshake.incarnation):
            return None
        if not server.is_voter or handshake.member_index > server.log.configuration_index:
            return None
        return (
            f"server {handshake.server_id!r} is known as incarnation {member.incarnation}, "
            f"not {handshake.incarnation}; {REMEDY}"
        )

    @property
    def own_index(self) -> int:
        """The index of the committed configuration that names this very directory, or 0."""
        server = self.context.server
        index, committed = server.log.configuration_at(server.commit_index)
        me = committed.member(self.context.id)
        return index if me and me.incarnation == self.context.identity.incarnation else 0

    def exclusion(self, handshake: Handshake) -> int:
        """Return the index of the committed configuration without that server, or 0 [RULES M6].

        Only a server in touch with a leader says so: others may not know of it yet.
        """
        server = self.context.server
        index, committed = server.log.configuration_at(server.commit_index)
        is_outsider = self._is_outsider(handshake.server_id)
        knows = is_outsider and elections.heard_leader(server, handshake.server_id)
        return index if knows and committed.members else 0

    def _is_outsider(self, id: str) -> bool:
        """Tell whether a server is a member neither of what is committed nor of what may be."""
        server = self.context.server
        _, committed = server.log.configuration_at(server.commit_index)
        return not (
            committed.member(id)
            or server.configuration.member(id)
            or id in server.configuration.ids
            or id in self._beside
        )

    def _dismiss(self, server: Server) -> None:
        """Let removed servers dial again, and learn of it: they may not have been told."""
        done = server.told_configuration, self._beside
        if self._dismissed != done and server.configuration.members:
            self._dismissed = done
            self.network.dismiss(self._is_outsider, "this server is no member any more")

    def follow(self) -> None:
        """At the end of a turn: connect to the members of the latest configuration, pin them."""
        context, server = self.context, self.context.server
        configuration = server.configuration
        beside = self._still_needed(server)
        if configuration is not self._followed or beside != self._beside:
            self._followed, self._beside = configuration, beside
            self._look_at_self(configuration)
            self._was_member |= context.id in configuration.ids
            members = {m.id: m.peer_address for m in configuration.members if m.peer_address}
            # A server that this log removes may lead meanwhile, and needs answers.
            self.connections.follow(members, beside)
            self.heard[context.id] = context.identity.incarnation
            self._unpinned = self._has_unpinned()
            self.starts.note()
            # A server that was let in before its name was pinned to another directory goes.
            self.network.review(self.is_another)
        self.connections.reach_astray()
        is_out = self._was_member and context.id not in configuration.ids
        if is_out or server.excluded_index or self._is_told:
            self._tell_removal()
        self._dismiss(server)
        if self._unpinned and membership.may_change(server):
            self._pin()
        leader = server.leader_id
        if leader and not context.identity.cluster_id and self.clusters.get(leader):
            self.join_cluster(self.clusters[leader])

    @property
    def is_removed(self) -> bool:
        """Whether this server was a member, and is none in what is committed [RULES M6]."""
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
        return self._was_member or any(
            each.member(self.context.id) for _, each in server.log.configurations
        )

    def _tell_removal(self) -> None:
        is_removed = self.is_removed
        if is_removed and not self._is_told:
            _log.warn(
                "{id} was removed from the cluster: it votes no more and gets no entries. Stop "
                "it; to let it join again, start it with an empty data directory.",
                id=self.context.id,
            )
        self._is_told = is_removed

    def _still_needed(self, server: Server) -> frozenset[str]:
        """Return the servers that are no members and still needed [RULES M6].

        A leader tells members that leave until they know. It may itself be one that leaves, or
        one that joined after the configuration that this server has come to.
        """
        state = server.state
        if isinstance(state, Leader):
            return frozenset(state.departing) if state.departing else _NOBODY
        leader = server.leader_id
        if leader is None or server.configuration.member(leader) is not None:
            return _NOBODY
        return frozenset((leader,))

    def _pin(self) -> None:
        """Ask the core to pin the members that are connected.

        One that was heard long ago may have had another directory since: a wiped server that was
        removed, and joins again, would be shut out by what it called itself before.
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

    def _look_at_self(self, configuration: Configuration) -> None:
        """Say once that the log names a predecessor of this server: it does not vote so long.

        Its log has come so far, no farther, if it joined again under its old id.
        """
        me, mine = configuration.member(self.context.id), self.context.identity.incarnation
        is_other = bool(me and me.incarnation and me.incarnation != mine)
        if me and is_other and not self._is_other:
            _log.info(
                "{id} is incarnation {mine} of its data directory, and its log has come to where "
                "incarnation {theirs} was the member: it does not vote until the log names it. "
                "If no leader takes it in, {remedy}.",
                id=me.id,
                mine=mine,
                theirs=me.incarnation,
                remedy=REJOIN,
            )
        self._is_other = is_other

    def found(self, members: tuple[Member, ...]) -> None:
        """Let this empty node found a cluster of `members`.

        Raises:
            BadConfiguration: it has a log or a cluster already, or is not among them.
        """
        context, server = self.context, self.context.server
        if server.log.last_index or server.current_term or context.identity.cluster_id:
            raise BadConfiguration(
                f"{context.id} belongs to cluster {context.identity.cluster_id or '?'} already; a "
                "cluster is founded once, from an empty node"
            )
        check_founders(members, context.id)
        self.join_cluster(new_cluster_id())
        self.founding.ordered()
        context.turns.post(ev.Bootstrap(Configuration(members)))
