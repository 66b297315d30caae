"""`raft status` reports nodes that a recovery left behind, if they serve as a second cluster."""

from raft.cli.all_nodes import Row, of_one_cluster
from raft.cli.status import problems_in
from raft.client.route import FoundCluster
from raft.ops.problems import _split


def test_a_split_is_reported_although_only_the_rejected_nodes_know_it():
    recovered = {"cluster_id": "c+1", "commit_index": 9, "role": "leader", "problems": []}
    former = recovered | {"cluster_id": "c", "problems": [_split("node2", "node1")]}
    rows = [Row("a:1", "node1", recovered), Row("a:2", "node2", former)]
    rows = list(of_one_cluster(rows, FoundCluster()))
    assert rows[1].status is None
    assert [each["kind"] for each in problems_in(rows)] == ["split"]
