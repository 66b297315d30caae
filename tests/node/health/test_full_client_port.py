"""The leadership does not go round if every leader would have the same trouble with clients."""

from __future__ import annotations

import pytest
from twisted.internet.task import LoopingCall

from raft.transport.server.listener import ClientLimits
from tests.node.deployment import Adder, Deployment

pytestmark = pytest.mark.slow


def keep_writing(cluster):
    client = cluster.client()
    writing = LoopingCall(lambda: client.write(0, 3).addErrback(lambda _: None))
    writing.clock = client.reactor
    writing.start(1)
    cluster.advance(0.2)


def leaders_within(cluster, seconds):
    leaders = [cluster.leader]
    for _ in range(seconds * 2):
        cluster.advance(0.5)
        if cluster.leader not in (None, leaders[-1]):
            leaders.append(cluster.leader)
    return leaders


@pytest.mark.parametrize("limit", ["connections", "connections_of_address"])
def test_a_leader_at_its_limit_of_connections_stays(limit):
    with Deployment(Adder, client_limits=ClientLimits(**{limit: 10})) as cluster:
        for _ in range(12):
            keep_writing(cluster)
        (leader,) = leaders_within(cluster, 20)
        assert cluster.nodes[leader].components.frontend.listener.over_limit_count
        assert cluster.nodes[leader].status()["writes_work"]


def test_nodes_that_no_client_reaches_while_they_lead_each_try_it_once(monkeypatch):
    with Deployment(Adder) as cluster:

        def admitting(node, admit):
            return lambda host: None if node.leader() == node.id else admit(host)

        for node in cluster.nodes.values():
            monkeypatch.setattr(
                node.components.frontend.listener,
                "admit",
                admitting(node, node.components.frontend.listener.admit),
            )
            node.observe(
                lambda _, node=node: [
                    it.abandon("") for it in [*node.components.frontend.listener._connections]
                ]
            )
        keep_writing(cluster)
        assert sorted(leaders_within(cluster, 60)) == ["n1", "n2", "n3"]
