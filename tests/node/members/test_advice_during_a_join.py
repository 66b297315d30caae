"""While a node joins, no status advises what would undo the join, or what the leader refuses."""

from functools import partial

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from raft.ops.problems import problems
from tests.node.running import Nodes, until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.fixture
def nodes(tmp_path):
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


@pytest_twisted.ensureDeferred
async def test_a_node_that_joins_again_takes_no_former_removal_for_its_own(nodes):
    first, second = await nodes.found("ab")
    await until(lambda: all(each["incarnation"] for each in first.status()["members"]))
    await first.remove("b")
    await second.stopService()
    for _ in range(12):
        await first.write(["set", "key", bytes(1 << 20)])
    again, removed = nodes.start("b", directory="empty"), []
    members = again.components.membership.members
    again.components.turn.turned = partial(
        lambda turned: (turned(), removed.append(members.is_removed)), again.components.turn.turned
    )
    await first.add(nodes.member(again))
    assert set(removed) == {False}


@pytest_twisted.ensureDeferred
async def test_the_advice_waits_for_the_change(nodes):
    first, _ = await nodes.found("ab")
    newcomer = nodes.start("c")
    assert "raft join" in str(problems(first.status()))
    nodes.cut.add(("a", "c"))
    joined = first.add(nodes.member(newcomer))
    await until(lambda: first.status()["target"])
    assert "raft join" not in str(problems(first.status()))
    assert "change is in progress" in str(problems(first.status()))
    assert "raft join -" not in str(problems(newcomer.status() | {"leader": "a"}))
    nodes.cut.clear()
    await joined
