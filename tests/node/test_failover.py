"""How soon a crashed leader is replaced, and that a living one is not."""

from __future__ import annotations

import pytest
from twisted.internet.defer import Deferred

from raft.core.options import Options
from raft.testing import InProcessCluster
from tests.node.firewall import block_dials

SET = ["set", "key", 1]


async def first_of(watch):
    return await anext(watch)


def outage(cluster, fail, request):
    cluster.advance(2)
    began = cluster.seconds
    fail(cluster.leader)
    cluster.run(request())
    return cluster.seconds - began


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("is_behind", [False, True])
def test_a_crashed_leader_is_replaced_within_a_third_of_a_timeout(nodes, is_behind):
    with InProcessCluster(nodes=nodes) as cluster:
        client = cluster.client()

        def crash(leader):
            first = min(cluster.nodes.keys() - {leader})
            if is_behind:
                cluster.cut_off(first)
                cluster.run(client.write(SET))
            cluster.crash(leader)
            cluster.heal()

        for _ in range(4):
            cluster.run(client.write(SET))
            leader = cluster.leader
            assert outage(cluster, crash, lambda: client.write(SET)) < 0.1
            cluster.restart(leader)


@pytest.mark.parametrize("why", ["silence", "leases"])
def test_a_silent_leader_or_one_with_a_lease_is_replaced_after_the_timeout(why):
    options = Options(clock_drift_bound=1.1 if why == "leases" else 0.0)
    with InProcessCluster(options=options) as cluster:
        cluster.advance(2)
        began, leader = cluster.seconds, cluster.leader
        (cluster.pause if why == "silence" else cluster.crash)(leader)
        cluster.until(lambda: cluster.leader not in (None, leader))
        assert 0.2 < cluster.seconds - began < 0.7


def test_lock_holders_and_watches_follow_as_quickly():
    with InProcessCluster() as cluster:
        holder, waiter = cluster.coordination(), cluster.coordination()
        hold = cluster.run(holder.lock("import").acquire())
        waiting, watch = waiter.lock("import").acquire(), waiter.watch("key")
        change = Deferred.fromCoroutine(first_of(watch))

        async def hand_on():
            await hold.release()
            await waiting
            await holder.set("key", 1)
            await change

        assert outage(cluster, cluster.crash, hand_on) < 0.1


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0, 0.001, 0.02])
def test_a_leader_keeps_its_office_when_all_connections_are_reset(seconds):
    with InProcessCluster() as cluster:
        before = cluster.leader, cluster.nodes["n1"].status()["term"]
        for _ in range(20):
            for node in cluster.nodes.values():
                for connection in list(node.components.network._incoming):
                    connection.transport.break_off()
            cluster.advance(seconds)
            follower = max(cluster.nodes.keys() - {cluster.leader})
            cluster.crash(follower)
            cluster.restart(follower)
            cluster.advance(0.6)
        assert (cluster.leader, cluster.nodes["n1"].status()["term"]) == before


def test_a_client_that_cannot_reach_the_leader_stays_with_a_node_that_forwards(monkeypatch):
    with InProcessCluster(forward=True) as cluster:
        leader, client = cluster.nodes[cluster.leader], cluster.client()
        port = int(leader.leader_address().rpartition(":")[2])
        block_dials(monkeypatch, lambda host, to: (host, to) == (client.reactor, port))
        cluster.run(client.write(SET))
        assert cluster.run(client.read(["get", "key"]))
