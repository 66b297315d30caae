"""`raft status` reports nodes that a recovery left behind, if they serve as a second cluster."""

import pytest

from raft.cli.all_nodes import Row, of_one_cluster
from raft.cli.status import _verdict, problems_in
from raft.client.route import FoundCluster
from raft.ops.problems.members import refused, split
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status


@pytest.mark.parametrize("order", [1, -1])
def test_a_split_is_reported_although_only_the_nodes_left_behind_know_it(order):
    recovered = {"cluster_id": "c+1", "commit_index": 9, "role": "leader", "problems": []}
    former = {
        "cluster_id": "c",
        "commit_index": 9,
        "problems": [split(Status(id="node2"), "node1")],
    }
    rows = [Row("a:1", "node1", recovered), Row("a:2", "node2", former)]
    rows = list(of_one_cluster(rows[::order], FoundCluster()))
    assert [each["kind"] for each in problems_in(rows)] == ["split"]
    assert _verdict(rows) == "Two clusters take writes."


def test_a_removed_node_alone_gives_no_verdict_on_the_cluster():
    removed = Row("b:1", "b", {"id": "b", "removed": True, "members": [{"id": "a"}]})
    refusing = Row("a:1", "a", None, "b is not a member of the cluster")
    assert _verdict([refusing, removed]) == "No member of a cluster has answered."
    assert _verdict([Row("a:1", "a", {"members": [{"id": "a"}]}), removed]).endswith("fail.")


def test_the_verdict_agrees_with_a_lost_majority():
    problem = {"kind": "no-majority", "node": "", "level": "critical", "remedy": []}
    status = {"role": "leader", "writes_work": False, "reads_work": True, "problems": [problem]}
    assert _verdict([Row("a:1", "a", status | {"members": [{"id": "a"}]})]).endswith("reads fail.")


def test_a_denied_node_is_not_told_to_renew_its_certificate():
    member = MemberStatus(refusal="peer/c is denied by the access file", refusal_kind="tls")
    assert "`denied`" in refused("c", member, "a and b")["remedy"][0]["say"]
