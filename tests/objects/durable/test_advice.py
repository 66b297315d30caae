"""What the status advises about a `Durable` class."""

import pytest

from raft.cli.all_nodes import Row
from raft.cli.status import _verdict
from raft.errors import CommandError
from raft.objects import BlockingProxy, Durable, command, migration
from raft.ops.problems import problems
from raft.testing import InProcessCluster
from tests.node.deployment import Deployment


class First(Durable):
    price: str = "free"

    @command
    def start(self) -> None:
        self.start_timer("t", 0, self.parse)

    @command
    def parse(self) -> int:
        return int(self.price)


class Second(First, version=2):
    price: int = 0

    @migration(2)
    def convert(self) -> None:
        self.price = int(dict(self.former("price"))[None])


class Remote(BlockingProxy, First): ...


def advice(cluster):
    cluster.advance(3)
    return {each["kind"]: str(each) for each in problems(cluster.nodes[cluster.leader].status())}


def test_a_failing_timer_needs_no_version_and_an_unmigrated_field_is_named():
    cluster = InProcessCluster(First)
    try:
        Remote(cluster).start()
        assert "version" not in advice(cluster)["timers"]
        cluster.deploy(Second)
        assert "price" in advice(cluster)["unusable-fields"]
        row = Row("tcp:127.0.0.1:8001", cluster.leader, cluster.nodes[cluster.leader].status())
        assert _verdict([row]) == "Some calls of the class fail."
        with pytest.raises(CommandError, match="the migration of price has not run"):
            Remote(cluster).parse()
        cluster.deploy(First)
        assert "unusable-fields" not in advice(cluster)
    finally:
        cluster.close()


@pytest.mark.parametrize("step", ["stopService", "transfer_leadership"])
@pytest.mark.parametrize("upgraded", ["n2", "n3"])
def test_a_leader_prefers_a_successor_that_needs_no_migration(upgraded, step):
    with Deployment(First) as cluster:
        cluster.run(cluster.caller.transfer_leadership("n1"))
        Remote(cluster).start()
        cluster.install(upgraded, Second)
        cluster.advance(5)
        assert cluster.leader == "n1"
        cluster.run(getattr(cluster.nodes["n1"], step)())
        cluster.until(cluster.nodes[upgraded].leader)
        assert {cluster.nodes[upgraded].leader()} == {"n2", "n3"} - {upgraded}
