"""With manual upgrades, nothing switches until the upgrade is finalized."""

from __future__ import annotations

import math
import random

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from raft.client.cluster_requests import ClusterRequests
from raft.client.search import NodeSearch
from raft.errors import BadBackup, NodeStopped, OutcomeUnknown, RaftError, Refused, Timeout
from raft.node.bounds import Bounds
from raft.node.requests.waiters import Waiters
from tests.node.deployment import (
    SELL,
    Adder,
    Deployment,
    Described,
    Redescribed,
    Second,
    backup_of,
    roll_out,
)
from tests.objects.tills import LargerTill, Till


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
        with pytest.raises(Exception, match="version 2"):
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


def test_a_leader_that_got_a_restored_state_as_a_snapshot_waits_for_finalize(tmp_path):
    backup, bounds = backup_of(Till, SELL, tmp_path), Bounds(trailing_entries=0, trailing_bytes=0)
    with Deployment(LargerTill, upgrades="manual", bounds=bounds) as cluster:
        cluster.cut_off(late := cluster.follower)
        # The first leader would queue the entries for that follower in its connection.
        (other,) = cluster.nodes.keys() - {late, cluster.leader}
        cluster.run(cluster.caller.transfer_leadership(other))
        cluster.run(cluster.caller.restore(backup, replace=True))
        cluster.advance(2)
        for id in sorted(cluster.nodes.keys() - {late}):
            cluster.run(cluster.nodes[id].take_snapshot())
        cluster.advance(1)
        cluster.heal()
        cluster.advance(10)
        cluster.run(cluster.caller.transfer_leadership(late))
        cluster.advance(5)
        assert cluster.nodes[late].replica.copied_index
        assert state(cluster) == ("ready", "manual")
        assert cluster.nodes[late].status()["class_version"] == 1


@pytest.mark.parametrize("timeout", [0.1, 20], ids=["timeout", "lost leadership"])
def test_finalize_does_not_deny_a_switch_that_may_happen(timeout):
    with Deployment(Till, upgrades="manual") as cluster:
        cluster.write(SELL)
        roll_out(cluster, LargerTill)
        cluster.cut_off(leader := cluster.leader)
        with pytest.raises(RaftError, match="may or may not"):
            cluster.run(cluster.nodes[leader].finalize_upgrade(timeout))


def test_a_switch_that_is_not_applied_in_time_is_not_appended_again():
    with Deployment(Described, upgrades="manual") as cluster:
        cluster.write(1)
        roll_out(cluster, Redescribed)
        leader = cluster.nodes[cluster.leader]
        log = leader.context.server.log
        first = log.last_index + 1
        disks = [disk for id, disk in cluster._disks.items() if id != leader.id]
        leader.finalize_upgrade(60).addErrback(lambda _: None)
        for is_full in (True, False):
            for disk in disks:
                disk.full = is_full
            cluster.advance(20)
        entries = [cluster.run(leader.get_entry(at)) for at in range(first, log.last_index + 1)]
        assert [each["kind"] for each in entries].count("schema") == 1


def test_no_switch_is_appended_during_a_restore(tmp_path, monkeypatch):
    backup = backup_of(Till, SELL, tmp_path)
    with Deployment(LargerTill) as cluster:
        cluster.write(SELL)
        leader, appended = cluster.nodes[cluster.leader], []
        machine = leader.replica.machine
        restoring = machine.restoring_backup

        def slowly(chunks):
            yield from restoring(chunks)
            # The backup's schema is active already, as while a large former state is freed.
            for _ in range(5):
                leader.components.turns.request_checks()
                appended.append(leader.status()["last_index"])
                yield

        monkeypatch.setattr(machine, "restoring_backup", slowly)
        monkeypatch.setattr(leader.replica._work, "clock", lambda: math.inf)
        index = cluster.run(cluster.caller.restore(backup, replace=True))
        cluster.advance(3)
        assert appended == [index] * 5
        assert (leader.status()["class_version"], cluster.failures()) == (2, {})


def test_finalize_goes_on_if_a_busy_node_does_not_name_the_leader_in_time():
    class BusyAtFirst:
        """Stands for the links of a client, and for its only link."""

        address = server = "127.0.0.1:1"
        kept, relays, handshake_seconds = None, False, 0.0
        seconds, has_arrived = float, bool
        lacks_cluster_id = False

        def __init__(self):
            self.requests = []

        async def reach(self, address, seconds):
            return self

        async def sleep(self, seconds): ...

        def leave(self, link): ...

        async def request(self, name, seconds, **arguments):
            self.requests.append(name)
            if len(self.requests) == 1:
                raise Timeout(False, "the node did not answer")
            return {"leader": self.server, "address": "", "switched": True}

    search = NodeSearch(node := BusyAtFirst(), [node.address], random.Random(1), 1.0)
    assert (
        Deferred.fromCoroutine(ClusterRequests(search).finalize_upgrade(lambda: 60)).result is True
    )
    assert node.requests == ["Leader", "Leader", "FinalizeUpgrade"]


@pytest.mark.parametrize(("appended", "kind"), [(False, NodeStopped), (True, OutcomeUnknown)])
def test_a_node_that_stops_does_not_deny_a_change_that_may_be_in_the_log(appended, kind):
    waiters, failures = Waiters(Clock()), []
    waiters.wait(lambda: False, 10, "late", appended).addErrback(failures.append)
    waiters.fail_all(NodeStopped())
    assert [each.type for each in failures] == [kind]
