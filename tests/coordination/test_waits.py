"""Ticks and queries that wait, as any machine gets them."""

from __future__ import annotations

from typing import Any

import pytest
from zope.interface import implementer

import raft
from raft import errors
from raft.machines.kv import KeyValueStore
from raft.node.bounds import Bounds
from raft.testing import InProcessCluster, SimCluster
from raft.testing.cluster.world import Outcome
from raft.transport.server.listener import ClientLimits
from tests.coordination.scenes import follower

pytestmark = pytest.mark.usefixtures("seeded")


@implementer(raft.ITimedStateMachine, raft.IWaitingStateMachine, raft.IRevivedStateMachine)
class Bell(KeyValueStore):
    """Rings at the time under "at". A query waits for its key."""

    def wants_tick(self, time: float, date: float) -> bool:
        return time > (self.query(["get", "at"]) or time) and not self.query(["get", "rung"])

    def tick(self, date: float) -> Any:
        return ["append", "rung", 1]

    def awaits(self, query: Any) -> list[str]:
        return [] if self.query(query) else [query[1], query[1]]

    def changed(self) -> None:
        return None

    def revived(self, context: Any) -> None:
        self.apply(["set", "revived", context.index], context)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_tick_comes_once_and_wakes_those_that_wait(nodes: int) -> None:
    with InProcessCluster(Bell, nodes=nodes) as cluster:
        client = cluster.client()
        client.write(["set", "at", 5])
        assert cluster.run(client.wait(["get", "rung"], 4)) is None
        told = [Outcome(each.wait(["get", "rung"])) for each in (client, *cluster.nodes.values())]
        cluster.advance(1.5)
        assert [each.value for each in told] == [[1]] * (nodes + 1)


def test_a_woken_query_is_answered_and_flushed_in_the_turn_of_the_write() -> None:
    with InProcessCluster(Bell, nodes=1) as cluster:
        client, (node,) = cluster.client(), cluster.nodes.values()
        told = Outcome(client.wait(["get", "key"]))
        cluster.advance(0.1)
        parts, turned, left = node.components, node.components.turn.turned, set()
        assert len(parts.frontend.parked._sizes) == 1

        def noted() -> None:
            turned()
            if node.replica.machine.query(["get", "key"]):
                left.add(
                    (len(parts.frontend.parked._sizes), len(parts.frontend.listener.unflushed))
                )

        parts.turn.turned = noted
        cluster.run(client.write(["set", "key", 1]))
        cluster.advance(0.1)
        assert (told.value, left) == (1, {(0, 0)})


def test_a_simulated_cluster_ticks_too() -> None:
    with SimCluster(Bell) as cluster:
        cluster.write(["set", "at", 2])
        cluster.run(3)
        assert cluster.read(["get", "rung"]) == [1]


def test_errors_of_the_machine_stop_no_node(logged_texts: list[str]) -> None:
    with InProcessCluster(Bell) as cluster:
        client = cluster.client()
        client.write(["set", "at", "no time"])
        cluster.advance(2)
        with pytest.raises(errors.CommandError, match="bad-command"):
            cluster.run(client.wait("nonsense"), 0.1)
    assert any("failed to create a tick: TypeError" in text for text in logged_texts)


def test_waiting_queries_are_bounded_and_do_not_stop_the_reading() -> None:
    limits = {"bounds": Bounds(waiting_queries=8), "client_limits": ClientLimits(in_flight=2)}
    with InProcessCluster(Bell, **limits) as cluster:
        client = cluster.client()
        cluster.run(client.read(["count"]))
        told = [Outcome(client.wait(["get", "k"])) for _ in range(9)]
        cluster.advance(5)
        assert isinstance(told.pop().value, errors.Overloaded)
        client.write(["set", "k", 1])
        cluster.advance(0.1)
        assert [each.value for each in told] == [1] * 8
        assert len(cluster.nodes[cluster.leader].components.frontend.parked._sizes) == 0


def test_a_node_that_cannot_know_says_so() -> None:
    with InProcessCluster(Bell) as cluster:
        leader, node = cluster.nodes[cluster.leader], cluster.nodes[follower(cluster)]
        with pytest.raises(errors.Timeout):
            cluster.run(leader.wait(["count"], 1, min_index=99))
        cluster.cut_off(node.id)
        with pytest.raises(errors.ElectionInProgress):
            cluster.run(node.wait(["get", "k"]), 2)
        told = Outcome(leader.wait(["get", "k"]))
        cluster.run(leader.stopService())
        assert isinstance(told.value, errors.NodeStopped)


def test_a_node_that_holds_no_queries_is_read_after_a_second() -> None:
    with InProcessCluster(KeyValueStore, nodes=1) as cluster:
        client = cluster.client()
        client.reactor.callLater(0.5, client.write, ["set", "k", 1])
        assert cluster.run(client.wait(["get", "k"]), 1.1) == 1


def test_all_nodes_are_revived_at_one_entry(tmp_path: Any) -> None:
    with InProcessCluster(Bell) as cluster:
        client = cluster.client()
        cluster.run(client.backup(tmp_path / "b"))
        cluster.run(client.restore(tmp_path / "b", replace=True))
        for node in cluster.nodes.values():
            assert cluster.run(node.wait(["get", "revived"])) == node.replica.last_applied
