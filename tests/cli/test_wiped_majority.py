"""`raft status` advises a membership change only where a majority can commit it."""

import shutil
from itertools import permutations

import pytest

from raft.cli.all_nodes import Row
from raft.cli.status import problems_in
from raft.machines.echo import Echo
from raft.storage.memory import MemoryStorage
from raft.testing import InProcessCluster

pytestmark = pytest.mark.slow


def statuses_after_wiping(count, size, has_members):
    with InProcessCluster(Echo, nodes=size) as cluster:
        cluster.advance(2)
        wiped = list(cluster.nodes.values())[:count]
        for node in wiped:
            cluster.crash(node.id)
            shutil.rmtree(node.settings.data_directory)
            cluster._disks[node.id] = MemoryStorage()
        if not has_members:
            cluster._settings |= {"first_members": (), "cluster_id": ""}
        for node in wiped:
            cluster.restart(node.id)
        cluster.advance(8)
        return [node.status() for node in cluster.nodes.values()]


def advice(statuses):
    rows = [Row(address=each["id"], id=each["id"], status=each) for each in statuses]
    return [step["run"] for each in problems_in(rows) for step in each["remedy"] if step["run"]]


@pytest.mark.parametrize("has_members", [True, False])
@pytest.mark.parametrize(("count", "size"), [(2, 3), (3, 5)])
def test_a_wiped_majority_needs_a_recovery_whichever_node_answers_first(count, size, has_members):
    statuses = statuses_after_wiping(count, size, has_members)
    for order in permutations(statuses):
        (command,) = advice(order)
        assert command.startswith("raft recover")
    assert "remove" not in str([each["problems"] for each in statuses])


def test_one_wiped_node_is_removed_and_joins_again():
    for status in statuses_after_wiping(1, 3, has_members=True):
        assert "raft member remove n1" in advice([status])
