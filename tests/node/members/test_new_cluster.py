"""U1: with manual upgrades, a cluster begins with this release unless another one has run it."""

from __future__ import annotations

import pytest

from raft.storage.directory.data_directory import DataDirectory
from raft.testing import InProcessCluster
from tests.node.deployment import SELL, Adder, Deployment, LargerTill, Second, Till, roll_out

NODES = ("n1", "n2", "n3")


def formats(cluster):
    return {each.replica.machine_version for each in cluster.nodes.values()}


def started_together(monkeypatch, code):
    """Return a cluster whose nodes have been started, but have not met."""
    with monkeypatch.context() as patch:
        patch.setattr(InProcessCluster, "until", lambda *_: None)
        return Deployment(code, upgrades="manual")


@pytest.mark.parametrize("former", [Second, Adder])
def test_restarts_before_the_bootstrap_do_not_hold_back_the_version(monkeypatch, former):
    with started_together(monkeypatch, former) as cluster:
        for id in NODES * 2:
            cluster.install(id, Second)
        cluster.advance(5)
        assert formats(cluster) == {2}
        assert not any((cluster.directory(id) / "new-cluster").exists() for id in NODES)


@pytest.mark.parametrize("size", [1, 3])
def test_restarts_and_edits_before_the_first_write_give_a_class_the_new_format(size):
    with Deployment(Till, nodes=size, upgrades="manual") as cluster:
        roll_out(cluster, Till)
        roll_out(cluster, LargerTill)
        assert cluster.nodes["n1"].status()["upgrades"] == "manual"
        cluster.write(SELL)
        assert formats(cluster) == {2}


@pytest.mark.parametrize("other", ["start", "release"])
def test_one_start_of_another_release_on_one_member_keeps_the_old_format(monkeypatch, other):
    with Deployment(Till, upgrades="manual") as cluster:
        cluster.crash(id := cluster.follower)
        with monkeypatch.context() as patch:
            if other == "release":
                patch.setattr("raft.node.assembly.VERSION", "0.0.9")
            else:
                patch.setattr(DataDirectory, "write_hint", lambda *_: None)
            cluster.restart(id)
        cluster.install(id)
        cluster.advance(2)
        cluster.crash(id)
        cluster.write(SELL)
        assert formats(cluster) == {1}


def test_a_later_version_waits_although_nothing_was_written():
    with Deployment(Adder, upgrades="manual") as cluster:
        roll_out(cluster, Second)
        roll_out(cluster, Second)
        assert (formats(cluster), cluster.nodes["n1"].status()["upgrade"]) == ({1}, "ready")
