"""With manual upgrades, nothing switches until the upgrade is finalized."""

from __future__ import annotations

import pytest

from raft.errors import BadBackup, Refused
from tests.node.deployment import (
    SELL,
    Adder,
    Deployment,
    LargerTill,
    Second,
    Till,
    backup_of,
    roll_out,
)


def state(cluster):
    status = cluster.nodes[cluster.leader].status()
    return status["upgrade"], status["upgrades"]


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new", "command"), [(Adder, Second, 1), (Till, LargerTill, SELL)])
def test_the_former_code_starts_until_the_upgrade_is_finalized(old, new, command):
    with Deployment(old, upgrades="manual") as cluster:
        cluster.write(command)
        assert cluster.run(cluster.caller.finalize_upgrade()) is False
        cluster.install("n1", new)
        cluster.advance(2)
        assert state(cluster) == ("rolling", "manual")
        with pytest.raises(Refused, match="run different code"):
            cluster.run(cluster.caller.finalize_upgrade())
        for code in (new, old, new):
            roll_out(cluster, code)
            cluster.write(command)
        assert state(cluster) == ("ready", "manual")
        cluster.crash(id := cluster.follower)
        cluster.advance(1)
        with pytest.raises(Refused, match=f"is not connected to {id}"):
            cluster.run(cluster.caller.finalize_upgrade())
        cluster.install(id)
        cluster.advance(2)
        assert cluster.run(cluster.caller.finalize_upgrade()) is True
        cluster.advance(2)
        assert state(cluster) == ("", "manual")
        with pytest.raises(Exception, match=r"version 2|extra is gone"):
            cluster.install("n1", old)


def test_one_manual_member_holds_the_switch_back():
    with Deployment(Adder) as cluster:
        cluster.write(1)
        cluster._settings["upgrades"] = "manual"
        cluster.install("n1", Second)
        cluster._settings["upgrades"] = "automatic"
        for id in ("n2", "n3"):
            cluster.advance(2)
            cluster.install(id)
        cluster.advance(2)
        if cluster.leader == "n1":
            cluster.run(cluster.caller.transfer_leadership("n2"))
        cluster.advance(5)
        assert (state(cluster), cluster.read(0)) == (("ready", "manual"), 1)


def test_a_new_cluster_has_no_former_release_and_switches_at_once():
    with Deployment(Second, upgrades="manual") as cluster:
        cluster.advance(2)
        assert cluster.read(0) == 100


@pytest.mark.parametrize(("old", "new", "command"), [(Adder, Second, 1), (Till, LargerTill, SELL)])
def test_a_backup_of_the_new_version_is_refused_before_the_switch(old, new, command, tmp_path):
    backup = backup_of(new, command, tmp_path)
    with Deployment(old, upgrades="manual") as cluster:
        cluster.write(command)
        roll_out(cluster, new)
        with pytest.raises(BadBackup, match="raft upgrade finalize"):
            cluster.run(cluster.caller.restore(backup, replace=True))


def test_a_new_cluster_keeps_the_version_of_a_restored_backup(tmp_path):
    with Deployment(Adder, nodes=1) as old:
        old.write(1)
        old.run(old.caller.backup(tmp_path / "backup"))
    with Deployment(Second, upgrades="manual") as cluster:
        cluster.advance(3)
        cluster.run(cluster.caller.restore(tmp_path / "backup"))
        cluster.advance(5)
        assert (state(cluster), cluster.read(0)) == (("ready", "manual"), 1)
