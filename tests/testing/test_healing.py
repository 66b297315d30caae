"""The end of a partition in `InProcessCluster`."""

from tests.node.deployment import Adder, Deployment


def test_peers_learn_of_a_crash_during_a_partition():
    with Deployment(Adder) as cluster:
        cluster.write("add")
        first, follower = cluster.leader, cluster.nodes[cluster.follower]
        assert cluster.run(follower.write_once("add")) == 2
        cluster.cut_off(first)
        cluster.crash(first)
        cluster.advance(2)
        cluster.heal()
        cluster.restart(first)
        cluster.advance(2)
        cluster.run(cluster.nodes[cluster.leader].transfer_leadership(first))
        assert cluster.run(follower.write_once("add", 10)) == 3
