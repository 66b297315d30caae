"""A leader that finds an entry damaged while sending it says so, and leads only if no other can."""

import pytest

from raft import Member
from raft.errors import StorageDamaged
from raft.node.bounds import Bounds
from raft.ops.problems import problems
from raft.storage.memory import MemoryStorage
from tests.node.deployment import Adder, Deployment


@pytest.mark.parametrize(("nodes", "dead"), [(1, 0), (3, 0), (3, 1)])
def test_a_leader_cannot_read_what_a_new_member_needs(nodes, dead, monkeypatch):
    def damaged(*_):
        raise StorageDamaged("log", 0, "a bit has changed")

    with Deployment(Adder, nodes=nodes, bounds=Bounds(cache_bytes=1 << 20)) as cluster:
        for _ in range(6):
            cluster.write("x" * 500_000)
        leader = cluster.leader
        if dead:
            cluster.crash(cluster.follower)
        monkeypatch.setattr(cluster.nodes[leader].turn.log.cache, "read", damaged)
        cluster._disks["n4"], cluster._settings["first_members"] = MemoryStorage(), ()
        cluster.restart("n4")
        newcomer = Member("n4", "", "tcp:127.0.0.1:7004", "tcp:127.0.0.1:7104")
        cluster.client().set_configuration([newcomer], 5).addErrback(lambda _: None)
        cluster.advance(10)
        assert cluster.failures() == {}
        found = problems(cluster.nodes[cluster.leader].status())
        assert ("damaged-log", leader) in [(each["kind"], each["node"]) for each in found]
        assert (cluster.leader == leader) == (nodes == 1)
        assert cluster.write("x") == 7


def test_the_leadership_goes_to_a_voter_that_has_the_damaged_entries(monkeypatch):
    def damaged(*_):
        raise StorageDamaged("log", 0, "a bit has changed")

    with Deployment(Adder, bounds=Bounds(cache_bytes=1 << 20)) as cluster:
        leader = cluster.leader
        behind = "n1" if leader == "n3" else f"n{int(leader[1]) + 1}"
        cluster.crash(behind)
        for _ in range(6):
            cluster.write("x" * 500_000)
        monkeypatch.setattr(cluster.nodes[leader].turn.log.cache, "read", damaged)
        cluster.restart(behind)
        cluster.until(lambda: cluster.nodes[leader].turn.log.is_damaged)
        # An attempt with the node that is behind would double the wait of one second.
        cluster.advance(2)
        assert cluster.leader not in (None, leader, behind)
        assert cluster.write("x") == 7
        cluster.advance(1)
        assert len({each.replica.last_applied for each in cluster.nodes.values()}) == 1


def test_the_damage_stays_in_the_status_until_its_file_is_gone(tmp_path):
    with Deployment(Adder, nodes=1) as cluster:
        log = cluster.nodes["n1"].turn.log
        (segment := tmp_path / "segment").touch()
        log.damaged_end, log.damaged_path = 1, str(segment)
        cluster.advance(3)
        assert cluster.nodes["n1"].status()["members"][0]["log_damaged"]
        segment.unlink()
        cluster.advance(3)
        assert not cluster.nodes["n1"].status()["members"][0]["log_damaged"]


def test_damage_that_is_found_at_an_election_is_reported(monkeypatch):
    def damaged(*_):
        raise StorageDamaged("log", 0, "a bit has changed")

    with Deployment(Adder) as cluster:
        cluster.write("x")
        log = cluster.nodes[id := cluster.follower].turn.log
        log.cache.restart_after(log.cache.end - 1)
        monkeypatch.setattr(log.cache, "read", damaged)
        cluster.run(cluster.caller.transfer_leadership(id))
        assert (log.damaged_path, cluster.failures()) == ("log", {})
