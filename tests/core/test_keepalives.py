"""A server that is busy in its state machine is not a dead server."""

from __future__ import annotations

import math

import pytest

from raft.core import keepalives, reads
from raft.core.events import Propose, Read, Received, Resumed
from raft.core.messages import AppendEntriesResult, KeepAlive, PreVote, PreVoteResult, RequestVote
from raft.core.outputs import Role, Send
from raft.core.replication import quorum_contact
from raft.core.server import Server
from tests.core.cluster import (
    HEARTBEAT,
    TIMEOUT,
    answer,
    append,
    build,
    elapse,
    hear,
    leader,
    save,
    step,
    stepped,
)


def follower(**options: float) -> Server:
    server = build("a", [1], **options)
    hear(server, "b", append((1, 1)))
    return server


def serving(**options: float) -> Server:
    """Return a leader whose no-op b has acknowledged."""
    server = leader(**options)
    last, sequence = server.log.last_index, server.state.sequence
    hear(server, "b", AppendEntriesResult(2, True, last, sequence, last, 0, 0, TIMEOUT))
    return server


def keep_alive(server: Server, sender: str, keepalive: KeepAlive, seconds: float) -> list[object]:
    """Let only keepalives arrive for `seconds`; return the reads that were confirmed."""
    confirmed: list[object] = []
    for _ in range(round(seconds / HEARTBEAT)):
        received = [Received(sender, keepalive)]
        confirmed += stepped(server, received, server.now + HEARTBEAT).confirmed
    return confirmed


def test_a_busy_leader_tells_all_and_a_busy_follower_its_leader() -> None:
    """E10: until the bound, and never if that is 0."""
    leading = KeepAlive(2, leads=True)
    assert keepalives.due(serving(), 9.9) == [Send("b", leading), Send("c", leading)]
    assert keepalives.due(follower(), 9.9) == [Send("b", KeepAlive(1, leads=False))]
    assert keepalives.due(serving(), 10.0) == keepalives.due(follower(), 10.0) == []
    assert keepalives.due(serving(busy_timeout_seconds=0), 0.0) == []


def test_a_busy_voter_tells_its_candidate_once_the_term_is_saved() -> None:
    """E1: a keepalive shows a term like any other message."""
    server = build("a", [1])
    assert keepalives.due(server, 1.0) == []
    hear(server, "b", RequestVote(2, 1, 1))
    assert keepalives.due(server, 1.0) == []
    save(server)
    assert keepalives.due(server, 1.0) == [Send("b", KeepAlive(2, leads=False))]


def test_a_leaders_keepalives_postpone_the_election_and_nothing_else() -> None:
    """E10: the follower neither campaigns nor lets another, and commits nothing."""
    server = follower()
    keep_alive(server, "b", KeepAlive(1, leads=True), 10 * TIMEOUT)
    assert (server.role, server.commit_index) == (Role.FOLLOWER, 0)
    assert answer(hear(server, "c", PreVote(2, 1, 1))) == PreVoteResult(1, False)
    elapse(server, 2 * TIMEOUT)
    assert server.role is Role.PRE_CANDIDATE


def test_a_leaders_keepalive_is_answered_with_the_own_term() -> None:
    """E4: a deposed leader learns of its successor, and postpones nothing."""
    server = build("a", [1], term=3)
    deadline = server.election_deadline
    assert answer(hear(server, "b", KeepAlive(2, leads=True))) == KeepAlive(3, leads=False)
    assert (server.leader_id, server.election_deadline) == (None, deadline)
    deposed = serving()
    assert hear(deposed, "b", KeepAlive(3, leads=False)).send == ()
    assert (deposed.role, deposed.current_term) == (Role.FOLLOWER, 3)


def test_a_followers_keepalives_postpone_the_step_down_and_nothing_else() -> None:
    """E10: they commit no entry, confirm no read, extend no lease, and make no state current."""
    server = serving(clock_drift_bound=1.1)
    committed, contact = server.commit_index, quorum_contact(server, server.state)
    step(server, Propose(1, 1, 100), Read(2))
    save(server)
    assert keep_alive(server, "b", KeepAlive(2, leads=False), 10 * TIMEOUT) == []
    assert (server.role, server.commit_index) == (Role.LEADER, committed)
    assert reads.lease_end(server, server.state) < server.now
    assert quorum_contact(server, server.state) == contact
    elapse(server, 2 * TIMEOUT)
    assert server.role is Role.FOLLOWER


@pytest.mark.parametrize(("sender", "term"), [("b", 1), ("z", 2)])
def test_a_keepalive_of_an_older_term_or_of_no_member_does_not_count(
    sender: str, term: int
) -> None:
    """E7: the leader steps down in spite of it."""
    server = serving()
    keep_alive(server, sender, KeepAlive(term, leads=False), 1.5 * TIMEOUT)
    assert server.role is not Role.LEADER
    assert server.election_deadline < math.inf


@pytest.mark.parametrize("make", [follower, serving])
def test_after_a_slow_call_there_is_time_to_read_but_only_once(make) -> None:
    """E11: a second call, without contact between, postpones nothing."""
    server = make()
    role = server.role
    stepped(server, [Resumed(server.now)], server.now + 5.0)
    elapse(server, 0.4 * TIMEOUT)
    assert server.role is role
    stepped(server, [Resumed(server.now)], server.now + 5.0)
    assert server.role is not role


@pytest.mark.parametrize("make", [follower, serving])
@pytest.mark.parametrize(("call_seconds", "then_seconds"), [(5.0, TIMEOUT), (10.0, 0.0)])
def test_the_time_to_read_is_short_and_ends_with_the_bound(make, call_seconds, then_seconds):
    """E11: a peer that died during the call is missed soon after it."""
    server = make()
    role = server.role
    stepped(server, [Resumed(server.now)], server.now + call_seconds + 1e-6)
    elapse(server, then_seconds)
    assert server.role is not role


@pytest.mark.parametrize("make", [follower, serving])
def test_a_call_that_made_progress_has_time_to_read_however_long_it_was(make):
    """E11: the bound counts from the last progress."""
    server = make()
    role = server.role
    stepped(server, [Resumed(server.now, progress_seconds=55.0)], server.now + 60.0)
    elapse(server, TIMEOUT / 4)
    assert server.role is role


def test_a_follower_waits_as_long_as_its_leader_asks_but_only_until_the_next_message() -> None:
    """E13: a follower waits for as long as its leader announces, until the next message."""
    (send, _) = keepalives.due(serving(), 0.0, 5.0)
    assert send.message == KeepAlive(2, True, 5.0)
    server = follower()
    usual = server.election_deadline
    hear(server, "b", KeepAlive(0, True, 5.0))
    assert server.election_deadline == usual
    hear(server, "b", KeepAlive(1, True, 5.0))
    assert server.election_deadline == usual + 5.0
    hear(server, "b", append((1, 1)))
    assert server.election_deadline == usual
