"""When a node takes a snapshot that no limit has made due."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred

from tests.node.deployment import SELL, Deployment
from tests.objects.tills import Till


def test_a_requested_snapshot_covers_what_was_applied_since_another_began():
    with Deployment(Till, nodes=1) as cluster:
        cluster.write(SELL)
        node = cluster.nodes["n1"]
        held, call = Deferred(), node.components.snapshots.threads.call
        node.components.snapshots.threads = SimpleNamespace(
            call=lambda *it: held.addCallback(lambda _: call(*it))
        )
        first = node.take_snapshot()
        cluster.write(SELL)
        wanted, second = node.replica.last_applied, node.take_snapshot()
        node.components.snapshots.threads = call.__self__
        held.callback(None)
        assert cluster.run(first) < wanted == cluster.run(second)


def test_a_new_cluster_takes_no_snapshot_at_its_first_schema():
    with Deployment(Till) as cluster:
        cluster.write(SELL)
        cluster.advance(5)
        assert [each.status()["snapshot_index"] for each in cluster.nodes.values()] == [0, 0, 0]
