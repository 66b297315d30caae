"""A follower whose leader is down does not wait for its election timeout [RULES E12]."""

from __future__ import annotations

import pytest

from raft.core.events import PeerDown, Priorities
from raft.core.messages import PreVote, PreVoteResult
from raft.core.outputs import Role
from tests.core.cluster import answer, append, build, configuration, elapse, hear, only, step

T = 0.3
FIVE = configuration("abcde")


def follower(id, terms=(1,), **options):
    """Return a server that has just heard its leader `a`, long after its start."""
    server = build(id, terms, **options)
    server.now = 10.0
    server.election_deadline = 11.0
    hear(server, "a", append((len(terms), 1)))
    return server


def waits(server):
    return (server.election_deadline - server.now) / T


@pytest.mark.parametrize(("id", "share"), [("b", 0.005), ("c", 0.105), ("e", 0.305)])
def test_voters_campaign_in_the_order_of_their_ids(id, share):
    """E12: so that they do not split the vote."""
    server = follower(id, members=FIVE)
    step(server, PeerDown("a"))
    assert (server.leader_id, waits(server)) == (None, pytest.approx(share))
    assert len(only(elapse(server, share * T + 1e-6), PreVote)) == 4
    assert server.current_term == 1


@pytest.mark.parametrize(
    ("peer", "options"), [("c", {}), ("a", {"pre_vote": False}), ("a", {"check_quorum": False})]
)
def test_nothing_changes_for_another_peer_or_without_the_guards_of_a_living_leader(peer, options):
    """E12: one follower must not depose a leader."""
    server = follower("b", **options)
    step(server, PeerDown(peer))
    assert (server.leader_id, waits(server) >= 1) == ("a", True)


def test_only_a_follower_that_has_the_evidence_itself_grants_a_pre_vote():
    """E12: the others still hear the leader."""
    server = follower("c")
    assert not answer(hear(server, "b", PreVote(2, 1, 1))).vote_granted
    step(server, PeerDown("a"))
    assert answer(hear(server, "b", PreVote(2, 1, 1))).vote_granted
    assert waits(server) >= 1


def test_a_mistaken_follower_returns_to_its_leader():
    """E12: the evidence may be wrong."""
    server = follower("b")
    step(server, PeerDown("a"))
    elapse(server, 0.01)
    hear(server, "a", append((1, 1)))
    assert (server.leader_id, server.crashed_leader, waits(server) >= 1) == ("a", "", True)


@pytest.mark.parametrize(
    ("id", "asker", "share"), [("c", "b", 0.005), ("b", "e", 0.005), ("e", "c", 0.105)]
)
def test_a_voter_with_a_longer_log_takes_its_turn_after_the_one_that_asked(id, asker, share):
    """E12: the first cannot win."""
    server = follower(id, (1, 1), members=FIVE)
    step(server, PeerDown("a"))
    if id == "b":
        elapse(server, 0.01)
    assert not answer(hear(server, asker, PreVote(2, 1, 1))).vote_granted
    assert waits(server) == pytest.approx(share)


@pytest.mark.parametrize(
    ("id", "asker", "role"), [("b", "c", Role.PRE_CANDIDATE), ("c", "b", Role.FOLLOWER)]
)
def test_of_two_that_ask_at_once_the_second_gives_way(id, asker, role):
    """E12: both would become candidates."""
    server = follower(id)
    step(server, PeerDown("a"))
    elapse(server, 0.05)
    assert answer(hear(server, asker, PreVote(2, 1, 1))).vote_granted
    assert server.role is role


def test_with_leader_leases_a_follower_keeps_its_promise():
    """E12: a lease may rest on it."""
    server = follower("b", clock_drift_bound=1.1)
    server.election_deadline = server.now + 2 * T
    step(server, PeerDown("a"))
    assert waits(server) == pytest.approx(1.005)
    elapse(server, 0.99 * T)
    assert not answer(hear(server, "c", PreVote(2, 1, 1))).vote_granted


@pytest.mark.parametrize(("bound", "promise"), [(0.0, 0.0), (1.1, T)])
def test_a_follower_without_leader_leases_promises_nothing(bound, promise):
    """E12: it may vote as soon as its leader is down."""
    server = follower("b", clock_drift_bound=bound)
    assert answer(hear(server, "a", append((1, 1)))).promise_seconds == promise


@pytest.mark.parametrize(("id", "share"), [("b", 0.405), ("e", 0.705)])
def test_voters_with_a_backlog_campaign_after_all_others(id, share):
    """E12: such a leader would answer nothing until it has applied its log."""
    server = follower(id, members=FIVE)
    step(server, PeerDown("a", has_backlog=True))
    assert (server.leader_id, waits(server)) == (None, pytest.approx(share))


PRIORITIES = Priorities({"a": 100, "b": 0, "c": 50, "d": 50, "e": 80})


@pytest.mark.parametrize(("id", "share"), [("e", 0.005), ("c", 0.105), ("d", 0.205), ("b", 0.305)])
def test_voters_campaign_in_the_order_of_their_priorities(id, share):
    """E14: after a crash."""
    server = follower(id, members=FIVE)
    step(server, PRIORITIES, PeerDown("a"))
    assert waits(server) == pytest.approx(share)


@pytest.mark.parametrize(("id", "low"), [("e", 1.0), ("c", 1.4), ("d", 1.4), ("b", 1.8)])
def test_voters_time_out_in_the_order_of_their_priorities(id, low):
    """E14: and all between T and 2T."""
    server = follower(id, members=FIVE)
    for _ in range(20):
        step(server, PRIORITIES)
        hear(server, "a", append((1, 1)))
        assert low <= waits(server) <= low + 0.2


@pytest.mark.parametrize(("asker", "answers"), [("e", [True]), ("d", []), ("b", [])])
def test_a_voter_that_learns_of_the_crash_late_answers_a_better_one_again(asker, answers):
    """E14: or the most distant voter would win."""
    server = follower("c", members=FIVE)
    step(server, PRIORITIES)
    assert not answer(hear(server, asker, PreVote(2, 1, 1))).vote_granted
    again = only(step(server, PeerDown("a")), PreVoteResult)
    assert [each.vote_granted for each in again] == answers


@pytest.mark.parametrize(("asker", "gives_way"), [("e", True), ("d", False)])
def test_a_voter_leaves_a_better_one_time_for_its_election(asker, gives_way):
    """E14: over a slow link, that election lasts into the next voter's turn."""
    server = follower("c", members=FIVE)
    step(server, PRIORITIES)
    hear(server, "a", append((1, 1)))
    elapse(server, 1.39 * T)
    assert answer(hear(server, asker, PreVote(2, 1, 1))).vote_granted
    assert (waits(server) > 0.4) == gives_way
