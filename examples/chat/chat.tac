"""One host of the chat. RAFT_CONFIG names its node's file, and CHAT the endpoint for its users."""

import atexit
import os
from contextlib import suppress

from chat import Room, User
from twisted.application import strports
from twisted.application.service import Application
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory
from twisted.logger import Logger

import raft

application = Application("chat")
services = raft.OrderedServices()
services.setServiceParent(application)
node = raft.make_node(os.environ["RAFT_CONFIG"], machine=Room())
node.setServiceParent(services)


def give_up(cause: object) -> None:
    """End the process with status 1, so that its users go to another host."""
    Logger("chat").critical("This host gives up: {cause}", cause=cause)
    atexit.register(os._exit, 1)
    reactor.callWhenRunning(reactor.stop)


@node.observe
def end_with_the_node(event: object) -> None:
    if isinstance(event, raft.ServingEnded) and event.reason is not None:
        give_up(event.reason)


async def serve() -> None:
    """Let users connect once the node has joined and caught up."""
    server = strports.service(os.environ["CHAT"], Factory.forProtocol(lambda: User(node)))
    with suppress(raft.RaftError):
        await node.when_ready()
        server.setServiceParent(services)


Deferred.fromCoroutine(serve()).addErrback(lambda failure: give_up(failure.value))
