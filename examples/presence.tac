"""Who is online, with work on the leader and a notification on each node: twistd -noy presence.tac

The node's file is `node.toml` beside this one, or what RAFT_CONFIG names.
"""

import os
from collections.abc import Iterator

import msgspec
from twisted.application.internet import TimerService
from twisted.application.service import Application, IService
from twisted.logger import Logger
from zope.interface import implementer

import raft

log = Logger(namespace="presence")


@implementer(raft.IStateMachine)
class Presence:
    compare_snapshots = True

    def __init__(self) -> None:
        self.seen: dict[str, float] = {}

    def apply(self, command: raft.Value, context: raft.Context) -> raft.Value:
        before = self.query(None)
        match command:
            case ["seen", str(name)]:
                self.seen[name] = context.time
            case ["expire", term] if term == context.term:
                self.seen = {name: at for name, at in self.seen.items() if at > context.time - 3}
            case _:
                raise raft.CommandError("refused", "unknown command, or a former leader's")
        return None if self.query(None) == before else self.query(None)

    def query(self, query: raft.Value) -> raft.Value:
        return [*sorted(self.seen)]

    def snapshot(self) -> list[bytes]:
        return [msgspec.msgpack.encode(self.seen)]

    def restore(self, chunks: Iterator[bytes]) -> None:
        self.seen = msgspec.msgpack.decode(b"".join(chunks))


def expiry(term: int) -> IService:
    return TimerService(1.0, node.write, ["expire", term])


def announce(index: int, command: raft.Value, names: raft.Value) -> None:
    if names is not None:
        log.info("online: {names}", names=names)


application = Application("presence")
process = raft.NodeProcess(os.environ.get("RAFT_CONFIG", "node.toml"), Presence())
process.setServiceParent(application)
node = process.node
raft.LeaderService(node, expiry).setServiceParent(process)
node.observe_commands(announce, lambda index, query: announce(index, None, query(None)))
