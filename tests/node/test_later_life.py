"""A state machine gets a name and a second version, and then drops the first."""

import pytest
from zope.interface import implementer

import raft
from raft.errors import BadBackup, BadConfiguration
from raft.formats.backup_file import BackupMeta
from raft.machines.kv import KeyValueStore
from raft.replica import Replica
from raft.testing import SimCluster
from tests.node.deployment import Adder, Deployment, roll_out


class Named(Adder):
    machine_name = "adder"


@implementer(raft.IVersionedStateMachine)
class Second(Named):
    version, active_version = 2, 1

    def switch(self, version): ...


class Retired(Second):
    oldest_version = 2


def log_versions(cluster):
    return {node.status()["log_machine_version"] for node in cluster.nodes.values()}


def test_the_whole_story(tmp_path):
    backup = str(tmp_path / "early.backup")
    with Deployment(Adder, nodes=1) as cluster:
        cluster.write(1)
        cluster.run(cluster.caller.backup(backup))
        cluster.write(1)
        roll_out(cluster, Named)
        assert log_versions(cluster) == {None}
        cluster.run(cluster.caller.restore(backup, replace=True))
        roll_out(cluster, Second)
        assert (cluster.write(1), log_versions(cluster)) == (2, {1})

        with pytest.raises(raft.RaftError, match=r"version 2, run `raft snapshot`"):
            cluster.install("n1", Retired)
        cluster.install("n1", Second)
        assert (cluster.write(1), log_versions(cluster)) == (3, {1})
        cluster.run(cluster.nodes["n1"].take_snapshot())
        assert log_versions(cluster) == {2}
        roll_out(cluster, Second)
        assert log_versions(cluster) == {2}
        roll_out(cluster, Retired)
        assert cluster.write(1) == 4
        with pytest.raises(BadBackup, match="run a release that supports the backup's version"):
            cluster.run(cluster.caller.restore(backup, replace=True))


def test_an_unnamed_backup_of_another_cluster_or_for_a_built_in_machine_is_refused():
    meta = BackupMeta("other", 1, 1, 1, "", 0)
    with pytest.raises(BadBackup, match="restore it with a release without the name"):
        Replica(Named()).check_backup(meta)
    with pytest.raises(BadBackup, match="this cluster runs 'kv'"):
        Replica(KeyValueStore()).check_backup(meta, is_own=True)


def test_a_simulated_cluster_takes_no_snapshot_before_the_oldest_version():
    for seed in range(12):
        with SimCluster(Retired, seed=seed) as cluster:
            assert cluster.write(1) == 1


def test_a_node_refuses_a_class_that_does_not_declare_its_versions(tmp_path):
    class Undeclared(Adder):
        version, active_version = 2, 1

        def switch(self, version): ...

    settings = raft.NodeSettings("a", str(tmp_path), "tcp:0:interface=127.0.0.1")
    with pytest.raises(BadConfiguration, match=r"lacks @implementer\(IVersionedStateMachine\)"):
        raft.RaftService(settings, Undeclared())
