"""What a turn does where the disk is done before the turn is: who hears of it, and when."""

from __future__ import annotations

from raft.core import messages as ms
from raft.core.roles import Leader
from raft.node.turn.applying import POSTPONED_ENTRIES
from tests.node.turn.quick_disk import quick_cluster
from tests.node.world import others


def test_a_follower_acknowledges_before_it_applies() -> None:
    """L1: the leader waits for what is saved; the machine's work is nobody's delay."""
    world, wire, leader = quick_cluster(3)
    follower = others(wire, leader)[0]
    told: list[tuple[int, int]] = []

    def note() -> None:
        acknowledged = [
            message.match_index
            for _, message in follower.port.sent
            if isinstance(message, ms.AppendEntriesResult)
        ]
        told.append((max(acknowledged), follower.context.server.log.last_index))

    follower.machine.on_apply = note
    # Each is sent with the next one's commit index: it is applied in the turn that saves the next.
    first = leader.write(["add", 1])
    world.run(0.0025)
    second = leader.write(["add", 2])
    world.run(0.2)
    assert first.value
    assert second.value
    assert all(acknowledged == last for acknowledged, last in told)
    assert len(told) == 2


def test_a_leaders_own_save_counts_with_the_first_answer() -> None:
    """L8: own disk and one other are a majority; nothing is committed before both are saved."""
    world, wire, leader = quick_cluster(3)
    server = leader.context.server
    before = server.commit_index
    wire.drop = lambda sender, receiver, message: (
        isinstance(message, ms.AppendEntriesResult) and sender != others(wire, leader)[0].id
    )
    told = leader.write(["add", 1])
    world.run(0.0005)
    assert server.commit_index == before
    world.run(0.003)
    assert server.commit_index == before + 1
    assert told.value


def test_who_is_alone_commits_in_the_turn_that_saves() -> None:
    """L8, E3: there is nobody whose answer could bring the next turn."""
    _world, _wire, leader = quick_cluster(1)
    told = leader.write(["add", 1])
    leader.turn._turn()
    assert told.value


def test_a_second_acknowledgement_is_taken_in_the_call_that_brings_it() -> None:
    """O1: it needs no turn of the reactor."""
    world, wire, leader = quick_cluster(3)
    slow, quick = others(wire, leader)
    wire.delay = lambda: 0.001
    told = leader.write(["add", 1])
    held: list[tuple[str, ms.Message]] = []
    wire.drop = lambda sender, _, message: (
        sender == slow.id
        and isinstance(message, ms.AppendEntriesResult)
        and not held.append((sender, message))
    )
    world.run(0.01, until=lambda: told.fired)
    assert told.value
    world.run(0.002)
    sender, message = held.pop()
    leader.turn.receive(sender, message, b"", None, is_alone=True)
    assert leader.context.server.match_index(slow.id) == leader.context.server.log.last_index
    assert not leader.context.turns.is_due
    world.run(0.1)
    assert quick.applied == leader.applied


def test_a_followers_last_answer_is_never_older_than_two_heartbeats() -> None:
    """Its last answer may wait for a heartbeat, and is no older than two of them then."""
    world, _wire, leader = quick_cluster(3)
    heartbeat = leader.options.heartbeat_seconds
    state = leader.context.server.state
    assert isinstance(state, Leader)
    for _ in range(500):
        world.run(0.001)
        oldest = min(progress.heard_at for progress in state.progress.values())
        assert world.seconds() - oldest <= 2 * heartbeat + 0.005


def lags_during_writes(world, leader, follower, count):
    lags = []
    for _ in range(count):
        leader.write(["add", 1])
        world.run(0.0025)
        lags.append(follower.context.server.commit_index - follower.replica.last_applied)
    return lags


def test_a_follower_applies_sequential_writes_in_runs_and_the_rest_at_a_heartbeat():
    world, wire, leader = quick_cluster(3)
    follower = others(wire, leader)[0]
    assert 1 < max(lags_during_writes(world, leader, follower, 60)) < POSTPONED_ENTRIES
    world.run(0.11)
    assert follower.replica.last_applied == leader.replica.last_applied


def test_a_follower_with_a_waiting_query_postpones_nothing():
    world, wire, leader = quick_cluster(3)
    follower = others(wire, leader)[0]
    follower.turn.applying.waiting_queries = ["a query"]
    assert max(lags_during_writes(world, leader, follower, 20)) == 0
