"""A local read is answered as it arrives, without a step of the core."""

import itertools

import msgpack
import pytest

from raft.errors import Timeout
from raft.machines.kv import KeyValueStore
from raft.testing import InProcessCluster


@pytest.fixture
def cluster():
    found = InProcessCluster(KeyValueStore)
    yield found
    found.close()


def test_it_takes_no_turn_unless_one_is_due(cluster):
    client = cluster.client()
    cluster.run(client.write(["set", "k", 1]))
    turns, taken = cluster.nodes[cluster.leader].components.turns, []
    take = turns.take
    turns.take = lambda has_read: (taken.append(None), take(has_read))
    for _ in range(20):
        assert cluster.run(client.read(["get", "k"], consistency="local")) == 1
    assert len(taken) < 10
    before, turns.checks_at = len(taken), 0
    assert cluster.run(client.read(["get", "k"], consistency="local")) == 1
    assert len(taken) > before


def test_slow_ones_wait_for_a_turn(cluster):
    client, node = cluster.client(), cluster.nodes[cluster.leader]
    cluster.run(client.write(["set", "k", 1]))
    turns, context, times = node.components.turns, node.context, itertools.count()
    while turns.is_due or node.turn.alarm.deadline < context.clock() + 0.02:
        cluster.advance(0.001)
    clock, answers = context.clock, []
    context.clock = lambda: clock() + 0.006 * (next(times) % 2)
    taken = [turns.answer([msgpack.packb(["get", "k"])], answers.append) for _ in range(3)]
    context.clock = clock
    assert (taken, len(answers)) == ([True, True, False], 2)


def test_one_that_must_wait_is_answered_or_ended_by_a_later_turn(cluster):
    client = cluster.client()
    index = cluster.run(client.write_indexed(["set", "k", 1])).index
    with pytest.raises(Timeout, match="min_index"):
        cluster.run(client.read(["get", "k"], 2, consistency="local", min_index=index + 100))
    waiting = client.read(["get", "k"], consistency="local", min_index=index + 1)
    cluster.advance(0.1)
    cluster.run(client.write(["set", "k", 2]))
    assert cluster.run(waiting) == 2


def test_its_age_stays_low_with_a_quorum_and_grows_without_one(cluster):
    client = cluster.client()
    index = cluster.run(client.write_indexed(["set", "k", 1])).index

    def age_after(seconds):
        cluster.advance(seconds)
        for _ in range(3):
            found = cluster.run(client.read_indexed(["get", "k"], consistency="local"))
            assert (found.value, found.index >= index) == (1, True)
        return found.age_seconds

    assert max(age_after(1), age_after(5)) < 0.5
    for id in set(cluster.nodes) - {cluster.leader}:
        cluster.crash(id)
    assert 5 <= age_after(5) < 6
