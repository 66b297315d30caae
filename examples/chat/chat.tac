"""One host of the chat. RAFT_CONFIG names its node's file, and CHAT the endpoint for its users."""

import os

from chat import Room, User
from twisted.application import strports
from twisted.application.service import Application
from twisted.internet import reactor
from twisted.internet.protocol import Factory

import raft

application = Application("chat")
services = raft.OrderedServices()
services.setServiceParent(application)
node = raft.make_node(os.environ["RAFT_CONFIG"], machine=Room())
node.setServiceParent(services)

# Users can connect once the node has joined and caught up.
server = strports.service(os.environ["CHAT"], Factory.forProtocol(lambda: User(node)))
node.when_ready().addCallbacks(lambda _: server.setServiceParent(services), lambda _: None)


@node.observe
def end_with_the_node(event: object) -> None:
    """End the process if the node fails, so that its users go to another host."""
    if isinstance(event, raft.ServingEnded) and event.reason is not None:
        reactor.callWhenRunning(reactor.stop)
