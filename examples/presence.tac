"""Who is online, with work on the leader and a notification on each node: twistd -noy presence.tac

The node's file is `node.toml` beside this one, or what RAFT_CONFIG names.
"""

import json
import os
from collections.abc import Iterator

from twisted.application.internet import TimerService
from twisted.application.service import Application, IService
from twisted.internet import reactor, task
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from zope.interface import implementer

import raft

log = Logger(namespace="presence")


@implementer(raft.IWaitingStateMachine)
class Presence:
    def __init__(self) -> None:
        self.seen: dict[str, float] = {}

    def apply(self, command: raft.Value, context: raft.Context) -> raft.Value:
        match command:
            case ["seen", str(name)]:
                self.seen[name] = context.time
            case ["expire", term] if term == context.term:
                self.seen = {name: at for name, at in self.seen.items() if at > context.time - 3}
            case _:
                raise raft.CommandError("refused", "unknown command, or a former leader's")
        return None

    def query(self, known: raft.Value) -> raft.Value:
        return [*sorted(self.seen)]

    def awaits(self, known: raft.Value) -> list[str]:
        """Hold a query back while the caller's list is current."""
        return ["names"] if known == self.query(known) else []

    def changed(self) -> list[str] | None:
        """Return the topics that have changed. None means all, which suits a few waiters."""
        return None

    def snapshot(self) -> list[bytes]:
        return [json.dumps(self.seen).encode()]

    def restore(self, chunks: Iterator[bytes]) -> None:
        self.seen = json.loads(b"".join(chunks))


def expiry(term: int) -> IService:
    return TimerService(1.0, node.write, ["expire", term])


async def announce() -> None:
    known = None
    while node.running:
        try:
            if (names := await node.wait(known)) != known:
                log.info("online: {names}", names=(known := names))
        except raft.RaftError:  # There is no leader, or the node has stopped.
            await task.deferLater(reactor, 0.5)


application = Application("presence")
node = raft.make_node(os.environ.get("RAFT_CONFIG", "node.toml"), machine=Presence())
node.setServiceParent(application)
raft.LeaderService(node, expiry).setServiceParent(application)
reactor.callWhenRunning(lambda: Deferred.fromCoroutine(announce()))
