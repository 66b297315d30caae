"""A loop over `wait` outlasts a failover, wherever that falls within a wait."""

from __future__ import annotations

import pytest
from twisted.internet.defer import Deferred

from raft.blocking import BlockingClient
from raft.errors import Timeout
from raft.testing import InProcessCluster
from raft.testing.processes import ProcessCluster

UNCHANGED = ["changes", "nothing", 1 << 40, 1]


def follow(cluster, client, answers):
    async def loop():
        while cluster.nodes:
            answers.append(await client.wait(UNCHANGED, 2))

    return Deferred.fromCoroutine(loop())


@pytest.mark.parametrize("fault", ["pause", "crash", "cut_off"])
def test_each_wait_gets_an_answer(fault):
    with InProcessCluster() as cluster:
        answers, failures = [], []
        for _ in range(10):
            follow(cluster, cluster.client(), answers).addErrback(failures.append)
            cluster.advance(0.2)
        getattr(cluster, fault)(cluster.leader)
        cluster.advance(10)
        assert (failures, len(answers) >= 20) == ([], True)


def test_an_index_that_never_comes_fails_it_soon_after_its_timeout():
    with InProcessCluster() as cluster:
        began = cluster.seconds
        with pytest.raises(Timeout, match="did not become recent enough"):
            cluster.run(cluster.client(timeout_seconds=20).wait(UNCHANGED, 2, min_index=999))
        assert cluster.seconds - began < 3


def test_it_fails_if_there_is_no_leader_for_the_clients_timeout():
    with InProcessCluster() as cluster:
        client, failures = cluster.client(timeout_seconds=8), []
        follow(cluster, client, []).addErrback(failures.append)
        cluster.advance(1)
        for id in list(cluster.nodes)[:2]:
            cluster.crash(id)
        cluster.advance(7)
        assert failures == []
        cluster.until(lambda: failures)
        assert failures[0].check(Timeout)


@pytest.mark.integration
def test_a_blocking_wait_outlasts_an_election_that_ends_after_its_timeout(tmp_path):
    cluster = ProcessCluster(tmp_path, machine="coordination", settings={"election_timeout": 1.5})
    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses, timeout_seconds=30) as client:
            expected = client.wait(UNCHANGED, 0.1)
            cluster.pause(client.leader()[0])
            assert client.wait(UNCHANGED, 0.1) == expected
    finally:
        cluster.destroy()
