"""A node that catches up does not run a command that a later entry of the log skips."""

from raft import Member
from raft.storage.memory import MemoryStorage
from tests.node.deployment import Adder, Deployment, skip_the_failure


class Fragile(Adder):
    def apply(self, command, context):
        if command == "fail":
            raise OSError(5, "I/O error")
        return super().apply(command, context)


def test_an_announced_skip_that_was_replaced_holds_nobody_back():
    with Deployment(Adder) as cluster:
        node = cluster.nodes[cluster.leader]
        server = node.context.server
        cluster.write("add")
        node.turn.log.encoding.skips.heard([(server.log.last_index + 1, server.current_term - 1)])
        assert cluster.write("add") == 2


def test_a_new_member_waits_for_the_skip():
    with Deployment(Fragile) as cluster:
        cluster.write("add")
        leader = cluster.nodes[cluster.leader]
        for command in ["fail", *["x" * 200_000] * 60]:
            leader.write_once(command).addErrback(lambda _: None)
        cluster.advance(5)
        skip_the_failure(cluster)
        cluster._disks["n4"], cluster._settings["first_members"] = MemoryStorage(), ()
        cluster.restart("n4")
        members = cluster.nodes["n1"].replica.configuration.members
        newcomer = Member("n4", "", "tcp:127.0.0.1:7004", "tcp:127.0.0.1:7104")
        cluster.run(cluster.client().set_configuration([*members, newcomer]))
        cluster.advance(3)
        assert cluster.failures() == {}
        assert len({each.status()["digest"] for each in cluster.nodes.values()}) == 1
