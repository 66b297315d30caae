"""The cluster time that passes under an idle leader outlasts that leader."""

import pytest

from tests.contract.disk_mistakes import Tables
from tests.node.deployment import Adder, Deployment


class InMemory(Adder):
    def apply(self, command, context):
        return context.time


class OnDisk(Tables):
    def apply(self, command, context):
        return context.time


@pytest.mark.parametrize("kind", [InMemory, OnDisk])
def test_it_outlasts_a_crash(kind):
    with Deployment(kind) as cluster:
        before = cluster.write(1)
        cluster.advance(20)
        cluster.crash(cluster.leader)
        assert 20 <= cluster.write(1) - before <= 22


def test_a_repeated_report_has_the_time_at_which_it_is_sent():
    with Deployment(InMemory) as cluster:
        before = cluster.write(1)
        cluster.advance(15)
        cluster.nodes[cluster.leader].components.reports.repeat()
        cluster.advance(5)
        cluster.crash(cluster.leader)
        assert 20 <= cluster.write(1) - before <= 22


def test_it_outlasts_a_stop_of_the_only_node_and_the_downtime_does_not_count():
    with Deployment(InMemory, nodes=1) as cluster:
        before = cluster.write(1)
        cluster.advance(20)
        cluster.run(cluster.nodes["n1"].stopService())
        cluster.advance(50)
        cluster.install("n1")
        assert 20 <= cluster.write(1) - before <= 23


def test_time_without_a_leader_does_not_count():
    with Deployment(InMemory) as cluster:
        before = cluster.write(1)
        cluster.advance(10)
        gone = cluster.follower, cluster.leader
        for id in gone:
            cluster.crash(id)
        cluster.advance(50)
        cluster.restart(gone[0])
        assert cluster.write(1) - before <= 13


def test_it_counts_if_the_same_leader_is_elected_again():
    with Deployment(InMemory) as cluster:
        for _ in range(20):
            before, former = cluster.write(1), cluster.leader
            cluster.advance(8)
            for id in cluster.nodes:
                cluster.cut_off(id)
            cluster.advance(3)
            cluster.heal()
            assert cluster.write(1) - before >= 8
            if cluster.leader == former:
                break
        assert cluster.leader == former
