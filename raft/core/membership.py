"""Membership changes (dissertation chapter 4) [RULES M1-M7, M12].

A caller lists all future members. This module decides the steps towards them, one entry at a time.
The goal is stored in the log (`Configuration.target`), so that a new leader continues where the old
one stopped:

1. New voters (*newcomers*) join as learners and catch up. If one cannot, the change is rolled back.
2. If at most one voter is added or removed, the target is appended; otherwise a joint
   configuration.
3. Once a joint configuration is committed, the target is appended.

A server gains or loses its vote only in steps 2 and 3, and only while a majority of the future
voters is known to be alive. An appended configuration takes effect immediately, so without that
majority nothing after it could be committed, not even a rollback.

This module enforces these rules, in which T is the minimum election timeout:

M1  A configuration takes effect as soon as it is appended.
M2  A leader appends a new configuration only after the previous one, and an entry of its own term,
    are committed.
M3  A change of one voter takes one step. All other changes of voters go through a joint
    configuration, which any leader completes.
M4  A request for a change names the configuration from which it was computed.
M5  A new voter catches up as a learner before it gets its vote.
M6  A leader that is removed transfers its leadership once the change is committed. A removed server
    is informed of its removal.
M7  A server is identified by its id and the incarnation of its data directory. An id is reused only
    with a new incarnation, by a change in the log.
M8  A cluster is bootstrapped once, by servers that have no state.
M9  A server that lost its data does not vote under its old incarnation.
M10  During a leadership transfer, the leader accepts no writes and brings the target up to date. It
    resumes after T if the transfer fails.
M11  A change of voters begins only while a majority of the new voters answers, unless it is
    forced.
M12  A new voter gets its vote only after it has applied the log up to the change, with the digest
    of a voter. If it stops or diverges instead, the change is rolled back.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from attrs import evolve

from raft.core import replication, transfer
from raft.core.configuration import Configuration, Member
from raft.core.outputs import Accepted, ChangeAbandoned, Refusal, Rejected
from raft.core.progress import Progress, ReplicationState
from raft.core.roles import CatchUp, Leader

if TYPE_CHECKING:
    from raft.core.events import Busy, ChangeConfiguration, Fit, PinIncarnations, Unfit
    from raft.core.server import Server

CATCH_UP_ROUNDS = 10
"""A newcomer is given up after this many catch-up rounds that took too long [D 4.2.1]."""


def may_change(server: Server) -> bool:
    """Return whether a new configuration may be appended [RULES M2].

    This requires a leader that has committed an entry of its own term, and that the latest
    configuration is committed. Nothing is appended during a leadership transfer, because the
    transfer target must have the whole log [RULES M10].
    """
    return (
        isinstance(server.state, Leader)
        and server.state.transfer is None
        and server.commit_index >= server.state.first_index
        and server.log.configuration_index <= server.commit_index
    )


def pin(server: Server, event: PinIncarnations) -> None:
    """Record in the configuration the incarnation with which each member was first seen.

    Nothing else changes, so the majorities stay the same. A pinned member that returns with another
    data directory counts as a different server [RULES M7, M9].

    It does nothing unless this server may append a configuration now.
    """
    if not may_change(server):
        return
    known = dict(event.incarnations)

    def pinned(member: Member) -> Member:
        return (
            member if member.incarnation else evolve(member, incarnation=known.get(member.id, ""))
        )

    before = server.configuration
    after = Configuration(
        tuple(map(pinned, before.members)), before.outgoing, tuple(map(pinned, before.target))
    )
    if after != before:
        server.append_configuration(after)


def knows_voter_liveness(server: Server) -> bool:
    """Return whether each voter has answered this leader, or has had enough time to answer.

    A new leader has heard only from the servers that elected it. A change that is requested
    immediately would be refused because of voters that are merely about to answer.
    """
    leader = server.state
    return isinstance(leader, Leader) and (
        server.now >= leader.elected_at + server.options.election_timeout_seconds
        or all(
            leader.progress[peer].has_answered
            for peer in server.configuration.voters.intersection(leader.progress)
        )
    )


def change(server: Server, event: ChangeConfiguration) -> None:
    """Begin to change the member list to `event.members`, or reject the request.

    The first step is appended and reported as `Accepted`. `advance` takes the later steps.
    """
    reason = _refusal(server, event)
    if reason is not None:
        server.pending.rejected.append(Rejected(event.request, reason))
        return
    heading = Configuration(
        server.configuration.members, target=_still_pinned(server, event.members)
    )
    after = _with_learners(heading) if heading.newcomers else _towards(heading)
    index = server.append_configuration(after)
    server.pending.accepted.append(Accepted(event.request, index, index + 1, server.current_term))


def _refusal(server: Server, event: ChangeConfiguration) -> Refusal | None:
    leader, configuration = server.state, server.configuration
    if not isinstance(leader, Leader):
        return Refusal.NOT_LEADER if server.leader_id else Refusal.NO_LEADER
    if leader.transfer is not None:
        return Refusal.TRANSFER_IN_PROGRESS
    if not may_change(server) or configuration.is_joint or configuration.target:
        return Refusal.CHANGE_IN_PROGRESS
    if not server.is_voter:
        # This leader was removed and is about to step down; it cannot lead its own catch-up.
        return Refusal.TRANSFER_IN_PROGRESS
    if event.expected_index not in (None, server.log.configuration_index):
        return Refusal.OTHER_CONFIGURATION
    voters = {member.id for member in event.members if member.voter}
    if not voters or len({member.id for member in event.members}) != len(event.members):
        return Refusal.NO_VOTERS
    if any(_is_other(configuration.member(member.id), member) for member in event.members):
        return Refusal.OTHER_CONFIGURATION
    if not event.force and not _is_alive(server, leader, voters):
        return Refusal.NO_LIVE_MAJORITY
    return None


def _is_other(known: Member | None, wanted: Member) -> bool:
    """Return whether `wanted` reuses a member's id with a different incarnation [RULES M7].

    Such a server has lost the member's votes and entries, so it must be removed and join again.
    """
    return known is not None and wanted.incarnation not in ("", known.incarnation)


def _still_pinned(server: Server, members: tuple[Member, ...]) -> tuple[Member, ...]:
    """Return `members` with the pinned incarnations of existing members filled in [RULES M7]."""
    known = {member.id: member.incarnation for member in server.configuration.members}
    return tuple(
        evolve(member, incarnation=member.incarnation or known.get(member.id, ""))
        for member in members
    )


def _silent(server: Server, leader: Leader, voters: set[str]) -> set[str]:
    """Return the members among `voters` that are silent or quarantined."""
    since = server.now - server.options.election_timeout_seconds
    known = {peer: leader.progress[peer] for peer in voters.intersection(server.peers)}
    return {
        peer
        for peer, progress in known.items()
        if not progress.has_answered
        or progress.heard_at < since
        or progress.state is ReplicationState.QUARANTINED
    }


def _is_alive(server: Server, leader: Leader, voters: set[str]) -> bool:
    """Return whether a majority of `voters` is alive, assuming that non-members are."""
    return len(voters - _silent(server, leader, voters)) > len(voters) // 2


def _with_learners(heading: Configuration) -> Configuration:
    """Return the current members, plus the target's new members as learners [RULES M5]."""
    today = {member.id for member in heading.members}
    joining = tuple(evolve(m, voter=False) for m in heading.target if m.id not in today)
    return Configuration(heading.members + joining, target=heading.target)


def _towards(heading: Configuration) -> Configuration:
    """Return the next configuration: the target itself, or a joint one that leads to it.

    One voter can be added or removed in a single step, because any old majority then overlaps any
    new one [D 4.2].
    """
    final = Configuration(heading.target)
    if len(final.voters ^ heading.voters) <= 1:
        return final
    kept = {member.id for member in final.members}
    leaving = tuple(evolve(m, voter=False) for m in heading.members if m.id not in kept)
    return Configuration(final.members + leaving, heading.voters, heading.target)


def advance(server: Server) -> None:
    """Continue a membership change in progress, whichever leader began it [RULES M3, M5, M6].

    Only a leader does anything. It also forgets removed servers that know of their removal, and
    gives up the leadership if it is no longer a voter.
    """
    leader = server.state
    if not isinstance(leader, Leader):
        return
    configuration = server.configuration
    if leader.departing:
        _forget_departed(server, leader)
    if configuration.is_joint:
        if may_change(server):
            final = Configuration(configuration.target or configuration.members)
            _append_next_step(server, leader, final)
    elif configuration.target:
        _track_newcomers(server, leader)
        if may_change(server):
            _end_catching_up(server, leader)
    elif not server.is_voter and may_change(server):
        _leave(server, leader)


def _append_next_step(server: Server, leader: Leader, configuration: Configuration) -> int:
    """Append the next `configuration` of the change in progress, and return its index.

    Uncommitted entries may already have a majority in the new configuration, so the commit index is
    recomputed.
    """
    leader.catching_up.clear()
    leader.blocked_since = math.inf
    index = server.append_configuration(configuration)
    replication.advance_commit_index(server)
    return index


def _track_newcomers(server: Server, leader: Leader) -> None:
    for newcomer in server.configuration.newcomers:
        catching_up = leader.catching_up.setdefault(
            newcomer, CatchUp(server.log.last_index, server.now, server.now)
        )
        _track_rounds(server, catching_up, leader.progress[newcomer])


def _track_rounds(server: Server, catching_up: CatchUp, progress: Progress) -> None:
    """End a catch-up round if the newcomer has all its entries, and begin the next [D 4.2.1].

    The newcomer is ready if its last round and the current one are shorter than an election
    timeout. Its match index does not advance while a snapshot is in flight, so any contact counts
    as progress then.
    """
    now = server.now
    if progress.match_index > catching_up.match_index:
        catching_up.match_index, catching_up.moved_at = progress.match_index, now
    has_all = progress.match_index >= catching_up.round_end
    if has_all or progress.state is ReplicationState.SNAPSHOT:
        catching_up.moved_at = max(catching_up.moved_at, progress.heard_at)
    is_short = now - catching_up.round_started < server.options.election_timeout_seconds
    if has_all:
        catching_up.is_ready = is_short
        catching_up.long_rounds += not is_short
        if is_short and server.awaits_fitness and not catching_up.is_fit:
            # It has kept up. The time that it needs to apply the log must not use up its rounds.
            catching_up.long_rounds = 0
        catching_up.round_end, catching_up.round_started = server.log.last_index, now
    elif not is_short:
        catching_up.is_ready = False


def transfer_failed(leader: Leader, peer: str) -> None:
    """Count a failed snapshot transfer to a joining voter as a slow catch-up round [RULES M5].

    Otherwise transfers that always fail would keep the membership change open for ever.
    """
    if peer in leader.catching_up:
        leader.catching_up[peer].long_rounds += 1


def _end_catching_up(server: Server, leader: Leader) -> None:
    """Promote the newcomers once they have caught up, or abandon the change [RULES M5]."""
    for newcomer, catching_up in leader.catching_up.items():
        reason = _reason_to_give_up(server, catching_up)
        if reason is not None:
            _abandon(server, leader, newcomer, reason)
            return
    configuration = server.configuration
    if not all(_may_vote(server, each) for each in leader.catching_up.values()):
        leader.blocked_since = math.inf
        return
    voters = {member.id for member in configuration.target if member.voter}
    silent = _silent(server, leader, voters)
    if not silent.intersection(leader.catching_up) and _is_alive(server, leader, voters):
        _append_next_step(server, leader, _towards(configuration))
        return
    leader.blocked_since = min(leader.blocked_since, server.now)
    timeout_seconds = server.options.join_timeout_seconds
    if server.now - leader.blocked_since >= timeout_seconds:
        reason = f"too few of the future voters were reachable for {timeout_seconds:g} s"
        _abandon(server, leader, min(silent), reason)


def _may_vote(server: Server, catching_up: CatchUp) -> bool:
    return catching_up.is_ready and (catching_up.is_fit or not server.awaits_fitness)


def fit(server: Server, event: Fit) -> None:
    """Record that a newcomer has applied the log [RULES M12]."""
    leader = server.state
    if isinstance(leader, Leader) and event.server in leader.catching_up:
        leader.catching_up[event.server].is_fit = True


def busy(server: Server, event: Busy) -> None:
    """Record that a newcomer is silent only because it applies a slow command [RULES M5]."""
    leader = server.state
    if isinstance(leader, Leader) and event.server in leader.catching_up:
        leader.catching_up[event.server].moved_at = server.now


def resume(server: Server, began_at: float) -> None:
    """Do not hold this leader's own slow call, which began at `began_at`, against the newcomers."""
    if isinstance(server.state, Leader):
        for catching_up in server.state.catching_up.values():
            catching_up.moved_at = min(server.now, catching_up.moved_at + server.now - began_at)


def unfit(server: Server, event: Unfit) -> None:
    """Abandon the change because a newcomer must not become a voter, even if it keeps up.

    It does nothing unless this server leads, `event.server` is still catching up, and a
    configuration may be appended now.
    """
    leader = server.state
    if (
        isinstance(leader, Leader)
        and event.server in server.configuration.newcomers
        and may_change(server)
    ):
        _abandon(server, leader, event.server, event.reason)


def _reason_to_give_up(server: Server, catching_up: CatchUp) -> str | None:
    """Return the reason to give up on a newcomer, or None if it may still catch up."""
    timeout_seconds = server.options.join_timeout_seconds
    if server.now - catching_up.moved_at >= timeout_seconds:
        return f"it was unreachable, or made no progress, for {timeout_seconds:g} s"
    if catching_up.long_rounds >= CATCH_UP_ROUNDS:
        return f"it did not keep up in {CATCH_UP_ROUNDS} rounds"
    return None


def _abandon(server: Server, leader: Leader, culprit: str, reason: str) -> None:
    """Roll back to the configuration before the change. No voter has changed yet.

    Newcomers are removed again. If the log no longer shows which members are new, they all stay as
    learners. That takes no server's vote away, whereas removing a member by mistake could lose
    data.
    """
    members, before = server.configuration.members, _before_change(server)
    if before is not None:
        members = tuple(member for member in members if before.member(member.id))
    index = _append_next_step(server, leader, Configuration(members))
    server.pending.changes.append(ChangeAbandoned(culprit, reason, index))


def _before_change(server: Server) -> Configuration | None:
    """Return the last configuration before the current change, or None if it was compacted."""
    known = (configuration for _, configuration in reversed(server.log.configurations))
    return next((each for each in known if each.members and not each.target), None)


def _forget_departed(server: Server, leader: Leader) -> None:
    """Stop replicating to a removed server once it knows of its removal or times out [RULES M6]."""
    for peer, departure in list(leader.departing.items()):
        progress = leader.progress[peer]
        if not departure.sequence and server.commit_index >= departure.index:
            # Every message from here on carries a commit index that covers the removal.
            departure.sequence = leader.sequence + 1
        knows = (
            departure.sequence
            and progress.match_index >= departure.index
            and progress.acked_sequence >= departure.sequence
        )
        if knows or server.now >= departure.deadline:
            del leader.departing[peer], leader.progress[peer]


def forget_departing(leader: Leader, peer: str) -> bool:
    """Stop replicating to `peer`, whose log is empty, if it was removed; return whether it was.

    It may by now be a different server with the old id. The log would give it configurations from
    before incarnations were pinned, in which it is a voter [RULES M7, M9].
    """
    if leader.departing.pop(peer, None) is None:
        return False
    del leader.progress[peer]
    return True


def _leave(server: Server, leader: Leader) -> None:
    """Transfer the leadership of a leader that is no longer a voter, then step down [RULES M6]."""
    if leader.is_leaving:
        server.become_follower(None)
    else:
        leader.is_leaving = True
        transfer.begin(server, None)
