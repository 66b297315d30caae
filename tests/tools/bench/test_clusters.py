"""The local cluster of a benchmark follows its leader."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred, succeed

from raft.tools.bench.clusters import LocalCluster


def test_the_leader_may_change_before_the_first_load(tmp_path):
    plan = SimpleNamespace(nodes=3, tls=False, encrypt=False)
    workload = SimpleNamespace(target="inside")
    task = SimpleNamespace(reactor=None, directory=tmp_path, plan=plan, workload=workload)
    local = LocalCluster(task)
    local.leader = "node1"
    local.cluster = SimpleNamespace(wait_for_leader=lambda _: succeed("node2"))
    outcomes = []
    Deferred.fromCoroutine(local.find_leader()).addBoth(outcomes.append)
    assert (outcomes, local.leader) == ([None], "node2")
