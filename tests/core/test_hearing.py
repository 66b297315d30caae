"""Hearing the same leader again: what a follower does for every message, and no more than that."""

from __future__ import annotations

from raft.core.events import Read, SetStanding
from raft.core.messages import AppendEntriesResult
from tests.core.cluster import (
    HEARTBEAT,
    TIMEOUT,
    append,
    build,
    configuration,
    elapse,
    hear,
    only,
    save,
    step,
)


def test_each_message_puts_the_election_off_by_the_same_time() -> None:
    """E9: the time is drawn for a leader, and counts from the last that was heard of it."""
    server = build("a", [1, 1])
    hear(server, "b", append((2, 1)))
    patience = server.election_deadline - server.now
    assert TIMEOUT <= patience < 2 * TIMEOUT
    for _ in range(3):
        elapse(server, HEARTBEAT)
        hear(server, "b", append((2, 1)))
        assert server.election_deadline == server.now + patience
        assert server.heard_at == server.now


def test_an_acknowledgement_names_the_newest_message_that_was_heard() -> None:
    """R3: reads are confirmed by it; what comes late does not take it back."""
    server = build("a", [1])
    hear(server, "b", append((1, 1), [1], sequence=4))
    hear(server, "b", append((1, 1), sequence=7), append((1, 1), sequence=5))
    (result,) = only(save(server), AppendEntriesResult, "b")
    assert result.sequence == 7


def test_a_founder_that_hears_a_leader_waits_for_the_others_all_the_same() -> None:
    """M9: they may still object to it, whoever leads."""
    server = build("a", [1])
    step(server, SetStanding(wait_seconds=10 * TIMEOUT))
    for _ in range(3):
        hear(server, "b", append((1, 1)))
        assert server.election_deadline >= 11 * TIMEOUT
    elapse(server, 10 * TIMEOUT)
    hear(server, "b", append((1, 1)))
    assert server.election_deadline < server.now + 2 * TIMEOUT


def test_who_gets_a_vote_waits_for_a_time_of_its_own() -> None:
    """E8: learners wait for the least; voters draw, so that not all of them stand at once."""
    server = build("a", [1], members=configuration("bc", "a"))
    hear(server, "b", append((1, 1)))
    assert server.election_wait_seconds == TIMEOUT
    hear(server, "b", append((1, 1), [1], sequence=2, configurations=((2, configuration()),)))
    assert TIMEOUT < server.election_wait_seconds < 2 * TIMEOUT


def test_what_a_step_said_is_not_said_again() -> None:
    """R6: who waits for a read learns once that it is lost."""
    server = build("a", [1])
    hear(server, "b", append((1, 1)))
    step(server, Read(5))
    assert hear(server, "c", append((1, 1), term=2)).lost == (5,)
    assert step(server).lost == ()
