"""Linearizable reads by ReadIndex (dissertation 6.4) [RULES R1-R9].

One round of heartbeats confirms all reads that arrived before it was sent. While a round is in
flight, new reads wait for the next one. A follower asks its leader for the read index.

This module enforces these rules, in which T is the minimum election timeout:

R1  A leader serves no linearizable read before an entry of its own term is committed. It appends
    such an entry as soon as it is elected.
R2  A read is answered from a state that includes everything that was committed when the read
    arrived. That commit index is the read index.
R3  A leader confirms that it still leads by a quorum's answers to messages that it sent after the
    read arrived.
R4  One round of messages confirms all reads that arrived before it.
R5  A read is answered only when the state has applied everything up to the read index, and never
    from a partly applied command.
R6  When a leader steps down, its pending reads fail, and are safe to retry.
R7  A leader that is the only voter needs no round.
R8  A follower asks its leader for the read index, and drops the request when the leader changes.
R9  A leader lease starts when a round that a quorum answered was sent. It lasts for the shortest T
    that the voters promised, divided by the clock drift bound. There is no lease at the start of a
    term, nor after the leader has asked another server to take over. Leases are off by default.
R10  A local read reports the index and age of its state. With a minimum index, it waits until that
    index is applied, or is refused.
R11  While no write is in flight, a round for the leader's own reads goes only to the voters that
    confirmed the previous round first. If one of them fails, the next heartbeat confirms it.
R12  A read that waits for an entry also waits until the node's observers have heard of it, so that
    an application can wait for them. A first or a failed reset delays no read, since one such
    observer would stall all reads of the node.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from raft.core import replication
from raft.core.messages import ReadIndex, ReadIndexResult
from raft.core.outputs import ReadConfirmed, Refusal, Rejected
from raft.core.roles import ForwardedRead, Leader, ReadOrigin, ReadRound

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raft.core.events import Read
    from raft.core.progress import Progress
    from raft.core.server import Server


def ask(server: Server, read: Read) -> None:
    """Handle a read from this node: confirm it by lease, queue it, or ask the leader.

    A server that knows no leader rejects the read.
    """
    leader = server.state
    if isinstance(leader, Leader):
        until = lease_end(server, leader) if read.lease else -math.inf
        if server.now < until:
            confirmed = ReadConfirmed(read.request, server.commit_index, until)
            server.pending.confirmed.append(confirmed)
        else:
            leader.waiting_reads.append(ReadOrigin(read.request))
    elif server.leader_id is None:
        server.pending.rejected.append(Rejected(read.request, Refusal.NO_LEADER))
    else:
        # The request number is never one that was used before, even before a restart.
        server.next_request += 1
        server.asked_leader[server.next_request] = ForwardedRead(read.request, server.now)
        server.send(server.leader_id, ReadIndex(server.current_term, server.next_request))


def ask_again(server: Server) -> None:
    """Resend the ReadIndex requests that are unanswered after an election timeout [RULES R8]."""
    if server.leader_id is None:
        return
    for number, request in server.asked_leader.items():
        if server.now - request.asked_at >= server.options.election_timeout_seconds:
            request.asked_at = server.now
            server.send(server.leader_id, ReadIndex(server.current_term, number))


# Leases (6.4.1) [RULES R9].


def note_beat(server: Server, leader: Leader) -> None:
    """Record the send time of the heartbeat that is about to go out, if leader leases are on.

    An answer to it or to a later message extends the lease. At most four are recorded per heartbeat
    interval.
    """
    if not server.options.clock_drift_bound:
        return
    # Read rounds may send a thousand heartbeats per second, so only a sample is recorded.
    spacing = server.options.heartbeat_seconds / 4
    if not leader.beats or server.now - leader.beats[-1][1] >= spacing:
        leader.beats.append((leader.sequence + 1, server.now))
    while server.now - leader.beats[0][1] > 2 * server.options.election_timeout_seconds:
        leader.beats.popleft()


def note_answer(leader: Leader, progress: Progress) -> None:
    """Record in `progress` when the newest heartbeat that this follower has answered was sent."""
    for sequence, sent_at in reversed(leader.beats):
        if sequence <= progress.acked_sequence:
            progress.answered_since = sent_at
            return


def lease_end(server: Server, leader: Leader) -> float:
    """Return when the leader lease ends: until then, no other leader can have been elected.

    The lease starts when the round that a quorum answered was *sent*, by this server's clock. It
    lasts for the shortest time for which the voters promised to refuse other candidates, divided by
    the clock drift bound. There is no lease at the start of a term, nor after a TimeoutNow.
    """
    bound = server.options.clock_drift_bound
    if (
        not bound
        or not server.options.check_quorum
        or leader.lease_given_up
        or server.commit_index < leader.first_index
    ):
        return -math.inf

    def since(peer: str) -> float:
        if peer == server.id:
            return server.now
        progress = leader.progress[peer]
        return progress.answered_since if progress.promise_seconds else -math.inf

    promises = [
        progress.promise_seconds
        for peer, progress in leader.progress.items()
        if progress.promise_seconds and server.configuration.is_voter(peer)
    ]
    shortest = min([*promises, server.options.election_timeout_seconds])
    return server.configuration.agreed(since) + shortest / bound


def answer_read_index(server: Server, sender: str, request: ReadIndex) -> None:
    """Queue a follower's read, or refuse it immediately unless this server leads its term."""
    if isinstance(server.state, Leader) and request.term == server.current_term:
        server.state.waiting_reads.append(ReadOrigin(request.request, sender))
    else:
        server.send(sender, ReadIndexResult(server.current_term, request.request, None))


def receive_read_index(server: Server, result: ReadIndexResult) -> None:
    """Report the leader's answer to a forwarded read, unless it was cancelled [RULES R8]."""
    request = server.asked_leader.pop(result.request, None)
    if request is None:
        return
    if result.index is None or result.term < server.current_term:
        server.pending.lost.append(request.request)
    else:
        server.pending.confirmed.append(ReadConfirmed(request.request, result.index))


def cancel(server: Server, requests: Sequence[int]) -> None:
    """Forget the reads whose callers no longer wait for them.

    `requests` are this node's own request numbers. Reads that followers have forwarded are kept.
    """
    gone = set(requests)
    server.asked_leader = {
        number: request
        for number, request in server.asked_leader.items()
        if request.request not in gone
    }
    leader = server.state
    if isinstance(leader, Leader):
        leader.waiting_reads = _without(leader.waiting_reads, gone)
        if leader.round:
            leader.round.origins = _without(leader.round.origins, gone)


def _without(origins: list[ReadOrigin], gone: set[int]) -> list[ReadOrigin]:
    return [origin for origin in origins if origin.peer or origin.request not in gone]


def fail_all(server: Server) -> None:
    """Fail all pending reads, because the role or the leader is changing [RULES R6]."""
    server.pending.lost += [request.request for request in server.asked_leader.values()]
    server.asked_leader = {}
    leader = server.state
    if not isinstance(leader, Leader):
        return
    origins = leader.waiting_reads + (leader.round.origins if leader.round else [])
    leader.waiting_reads, leader.round = [], None
    for origin in origins:
        if origin.peer is None:
            server.pending.lost.append(origin.request)
        else:
            server.send(origin.peer, ReadIndexResult(server.current_term, origin.request, None))


def advance(server: Server) -> None:
    """Confirm the round that a quorum has answered, and begin the next [RULES R3, R4].

    A round is one set of heartbeats that confirms all reads that were waiting when it began. None
    begins before an entry of this term is committed.
    """
    leader = server.state
    if not isinstance(leader, Leader) or not (leader.round or leader.waiting_reads):
        return
    _end_round(server, leader)
    if leader.round is None and leader.waiting_reads and server.commit_index >= leader.first_index:
        origins, leader.waiting_reads = leader.waiting_reads, []
        begin_round(server, leader, origins)
        _end_round(server, leader)


def begin_round(server: Server, leader: Leader, origins: list[ReadOrigin]) -> None:
    """Ask a quorum to confirm that this server still leads [RULES R3, R11]."""
    # Only answers to messages that are sent after this point count [RULES R3].
    leader.round = ReadRound(leader.sequence + 1, server.commit_index, origins)
    # If a follower is reading, the round goes to everyone, since it carries the commit index that
    # the follower needs.
    is_own = len(origins) == 1 and origins[0].peer is None
    is_quiet = server.commit_index == server.log.last_index
    replication.heartbeat(server, leader, leader.read_quorum if is_own and is_quiet else ())


def remember_quorum(server: Server, leader: Leader, sequence: int) -> None:
    """Set `leader.read_quorum` to the voters that have answered message `sequence` or later.

    Until the next full heartbeat, this leader's own reads may ask only these [RULES R11].
    """
    leader.read_quorum = tuple(
        peer
        for peer, progress in leader.progress.items()
        if progress.acked_sequence >= sequence and server.configuration.is_voter(peer)
    )


def _end_round(server: Server, leader: Leader) -> None:
    """Confirm the round's reads if a quorum of voters (in both halves) has answered it."""
    if leader.round is None or _confirmed_sequence(server, leader) < leader.round.sequence:
        return
    finished, leader.round = leader.round, None
    if not leader.read_quorum:
        remember_quorum(server, leader, finished.sequence)
    for origin in finished.origins:
        if origin.peer is None:
            server.pending.confirmed.append(ReadConfirmed(origin.request, finished.index))
        else:
            result = ReadIndexResult(server.current_term, origin.request, finished.index)
            server.send(origin.peer, result)


def _confirmed_sequence(server: Server, leader: Leader) -> float:
    def acked(peer: str) -> float:
        return math.inf if peer == server.id else leader.progress[peer].acked_sequence

    return server.configuration.agreed(acked)
