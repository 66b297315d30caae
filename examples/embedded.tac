"""A Twisted application with a replicated counter inside: PYTHONPATH=. twistd -noy embedded.tac

The node's file is `node.toml` beside this one, or what RAFT_CONFIG names.
"""

import os

from counter import Counter
from twisted.application.service import Application
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft import NodeProcess, RaftError

log = Logger(namespace="visits")
application = Application("visits")
process = NodeProcess(os.environ.get("RAFT_CONFIG", "node.toml"), Counter())
process.setServiceParent(application)
node = process.node


async def count_a_start() -> None:
    leader = await node.when_leader()
    if leader != node.id:
        return
    try:
        total = await node.write(["add", "starts", 1])
        log.info("The cluster was led {total} times; read back: {read}",
                 total=total, read=await node.read("starts"))
    except RaftError as error:
        log.warn("not counted: {error}", error=error)


def started() -> None:
    Deferred.fromCoroutine(count_a_start())


reactor.callWhenRunning(started)
