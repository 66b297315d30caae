"""A voter that has applied its log leads, in preference to one that has only stored it."""

import pytest

from raft.machines.echo import Echo
from raft.machines.kv import KeyValueStore
from raft.node.upgrades.apply_limit import ApplyLimit
from raft.testing import InProcessCluster

pytestmark = pytest.mark.slow


@pytest.fixture
def behind(monkeypatch):
    """The ids of the nodes that apply nothing. Simulated time does not pass within `apply`."""
    ids, limit = set(), ApplyLimit.before_possible_skips

    def limited(self, end):
        return self.context.replica.last_applied + 1 if self.context.id in ids else limit(self, end)

    monkeypatch.setattr(ApplyLimit, "before_possible_skips", limited)
    return ids


@pytest.fixture
def cluster():
    with InProcessCluster(Echo) as cluster:
        cluster.run(cluster.nodes[cluster.leader].transfer_leadership("n3"))
        cluster.advance(2)
        yield cluster


def write_backlog(cluster, count=100):
    cluster.run(cluster.client().write_many(range(count)))
    cluster.advance(1.5)
    return term(cluster)


def term(cluster):
    return cluster.nodes[cluster.leader].status()["term"]


@pytest.mark.parametrize(("slow", "current"), [("n1", "n2"), ("n2", "n1")])
@pytest.mark.parametrize("end", ["crash", "stop"])
def test_the_current_voter_succeeds_the_leader(cluster, behind, slow, current, end):
    behind.add(slow)
    before = write_backlog(cluster)
    if end == "crash":
        cluster.crash("n3")
    else:
        cluster.run(cluster.nodes["n3"].stopService())
    assert cluster.run(cluster.client().write("next", 1)) == "next"
    assert (cluster.leader, term(cluster)) == (current, before + 1)


@pytest.mark.parametrize("count", [1, 100])
@pytest.mark.parametrize("call", ["write", "read"])
def test_a_leader_with_a_backlog_passes_on_the_leadership_and_its_callers(
    cluster, behind, count, call
):
    behind.add("n1")
    write_backlog(cluster, count)
    cluster.run(cluster.nodes["n3"].transfer_leadership("n1"))
    cluster.crash("n3")
    waiting = getattr(cluster.client(), call)("next", 30)
    cluster.until(lambda: cluster.leader == "n2", 3)
    assert cluster.run(waiting, 0.3) == "next"


def test_a_write_that_waited_for_the_backlog_is_applied_once(behind):
    with InProcessCluster(KeyValueStore) as cluster:
        client, leader = cluster.client(), cluster.nodes[cluster.leader]
        slow = next(id for id in cluster.nodes if id != leader.id)
        cluster.run(client.write(["append", "k", 1]))
        cluster.advance(2)
        behind.add(slow)
        cluster.run(client.write(["append", "k", 2]))
        cluster.run(leader.transfer_leadership(slow))
        assert cluster.run(client.write(["append", "k", 3], 30), 3) == 3
        assert cluster.run(client.read(["get", "k"])) == [1, 2, 3]


def test_the_leadership_stays_until_a_voter_has_caught_up(cluster, behind):
    behind.update({"n1", "n2"})
    before = write_backlog(cluster)
    cluster.crash("n3")
    cluster.advance(20)
    assert (cluster.leader, term(cluster)) == ("n1", before + 1)
    behind.remove("n2")
    assert cluster.run(cluster.client().write("next", 4)) == "next"
    behind.clear()
    cluster.advance(10)
    assert (cluster.leader, term(cluster)) == ("n2", before + 2)
