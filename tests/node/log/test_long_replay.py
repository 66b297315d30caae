"""A cluster starts again although its log exceeds the limit for unapplied entries."""

from raft.node.bounds import Bounds
from tests.node.deployment import Adder, Deployment


def test_all_nodes_restart_with_a_long_log_and_no_checkpoint(monkeypatch):
    monkeypatch.setattr("raft.node.integrity.saved_digests._is_usable", lambda *_: False)
    with Deployment(Adder, bounds=Bounds(unapplied_bytes=5_000)) as cluster:
        for _ in range(10):
            cluster.write("x" * 1_000)
        for id in (ids := sorted(cluster.nodes)):
            cluster.crash(id)
        for id in ids:
            cluster.restart(id)
        assert cluster.write("x") == 11
