"""The chat on simulated nodes: `python -m twisted.trial test_chat`, or pytest."""

from typing import Any

from chat import Room, User
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import TestCase

import raft
from raft.testing import InProcessCluster


def join(node: raft.RaftService, name: bytes) -> Any:
    user: Any = User(node)
    user.makeConnection(StringTransport())
    user.dataReceived(name + b"\n")
    return user


class ChatTest(TestCase):
    def test_users_hear_each_line_once_although_the_leader_dies(self) -> None:
        with InProcessCluster(Room) as cluster:
            first, second = (node for id, node in cluster.nodes.items() if id != cluster.leader)
            ada, bob = join(first, b"ada"), join(second, b"bob")
            cluster.advance(1)
            ada.dataReceived(b"Hello\n")
            cluster.crash(cluster.leader)
            cluster.advance(5)
            bob.dataReceived(b"Still here\n")
            cluster.advance(1)
        heard = [b"* The latest lines:", b"1 <ada> Hello", b"2 <bob> Still here"]
        assert [user.transport.value().splitlines() for user in (ada, bob)] == [heard, heard]
