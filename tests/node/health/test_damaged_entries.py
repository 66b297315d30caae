"""A leader that finds an entry damaged while sending it says so, and keeps serving."""

import pytest

from raft import Member
from raft.errors import StorageDamaged
from raft.node.bounds import Bounds
from raft.storage.memory import MemoryStorage
from tests.node.deployment import Adder, Deployment


@pytest.mark.parametrize(("nodes", "dead"), [(1, 0), (3, 1)])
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
        assert cluster.nodes[leader].turn._sending._has_logged_damage
        assert cluster.write("x") == 7
