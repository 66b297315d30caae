"""Linearizable reads by ReadIndex (dissertation 6.4) [RULES R1-R9].

One round of messages, sent after the reads arrived, serves all of them. While it is under
way, new reads wait for the next round. A follower asks its leader.

The rules kept here; T is the shortest election timeout:

R1  A leader serves no linearizable read before an entry of its own term is committed; it
    appends one at once.
R2  A read is answered from a state that has everything that was committed when the read
    arrived.
R3  That this server still leads is confirmed by a quorum's answers to messages sent after the
    read arrived.
R4  One round of messages confirms all reads that arrived before it.
R5  The state has applied everything up to there, and no command partly.
R6  When the leader steps down its open reads fail, safe to repeat.
R7  A voter that is alone needs no round.
R8  A follower asks its leader how far it must be, and forgets the question when the leader
    changes.
R9  A lease counts from the moment when a round was sent that a quorum answered, for the
    shortest T that the voters promised, divided by the drift of clocks. There is none at the
    start of a term, nor after the leader has asked another to take over. Off by default.
R10  A local read tells its index and age. With a least index it waits, or is refused, until
    that is applied.
R11  While no write is in flight, a round for the leader's own reads goes only to the voters that
    confirmed the previous round first. If one of them fails, the next heartbeat confirms it.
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
    """Take a read that this node asks."""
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
        # The number on the wire is never that of an earlier start or question (sc-D3).
        server.next_request += 1
        server.asked_leader[server.next_request] = ForwardedRead(read.request, server.now)
        server.send(server.leader_id, ReadIndex(server.current_term, server.next_request))


def ask_again(server: Server) -> None:
    """Repeat the questions that the leader should have answered long ago [RULES R8]."""
    if server.leader_id is None:
        return
    for number, request in server.asked_leader.items():
        if server.now - request.asked_at >= server.options.election_timeout_seconds:
            request.asked_at = server.now
            server.send(server.leader_id, ReadIndex(server.current_term, number))


# Leases (6.4.1) [RULES R9].


def note_beat(server: Server, leader: Leader) -> None:
    """Remember when a heartbeat was sent: an answer to it, or to a later one, extends a lease."""
    if not server.options.clock_drift_bound:
        return
    # Rounds of reads may beat a thousand times a second; a part of them is enough.
    spacing = server.options.heartbeat_seconds / 4
    if not leader.beats or server.now - leader.beats[-1][1] >= spacing:
        leader.beats.append((leader.sequence + 1, server.now))
    while server.now - leader.beats[0][1] > 2 * server.options.election_timeout_seconds:
        leader.beats.popleft()


def note_answer(leader: Leader, progress: Progress) -> None:
    """Learn from an answer since when, at least, the follower has been hearing this leader."""
    for sequence, sent_at in reversed(leader.beats):
        if sequence <= progress.acked_sequence:
            progress.answered_since = sent_at
            return


def lease_end(server: Server, leader: Leader) -> float:
    """Return until when no other leader can have been elected, by this server's clock.

    It counts from when the round that a quorum answered was *sent*, for the shortest time for
    which the voters promised to hear no other candidate, divided by the drift of clocks.
    There is none at the start of a term, nor after a TimeoutNow.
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
    """Take a follower's read; a server that does not lead this term says so at once."""
    if isinstance(server.state, Leader) and request.term == server.current_term:
        server.state.waiting_reads.append(ReadOrigin(request.request, sender))
    else:
        server.send(sender, ReadIndexResult(server.current_term, request.request, None))


def receive_read_index(server: Server, result: ReadIndexResult) -> None:
    """Pass the leader's answer on; drop it if its caller has given up [RULES R8]."""
    request = server.asked_leader.pop(result.request, None)
    if request is None:
        return
    if result.index is None or result.term < server.current_term:
        server.pending.lost.append(request.request)
    else:
        server.pending.confirmed.append(ReadConfirmed(request.request, result.index))


def cancel(server: Server, requests: Sequence[int]) -> None:
    """Forget the reads of callers that have given up."""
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
    """Fail all open reads: the role or the leader changes [RULES R6]."""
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
    """Confirm the round that a quorum has answered, and begin the next [RULES R3, R4]."""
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
    # A follower that is reading learns the commit index from the round's message.
    is_own = len(origins) == 1 and origins[0].peer is None
    is_quiet = server.commit_index == server.log.last_index
    replication.heartbeat(server, leader, leader.read_quorum if is_own and is_quiet else ())


def remember_quorum(server: Server, leader: Leader, sequence: int) -> None:
    """Record the voters that confirmed the round with this sequence number [RULES R11]."""
    leader.read_quorum = tuple(
        peer
        for peer, progress in leader.progress.items()
        if progress.acked_sequence >= sequence and server.configuration.is_voter(peer)
    )


def _end_round(server: Server, leader: Leader) -> None:
    """Answer the round's reads if a quorum of voters (of both halves) still follows."""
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
