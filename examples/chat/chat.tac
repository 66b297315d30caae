"""One host of the chat. RAFT_CONFIG names its node's file, and CHAT the endpoint for its users."""

import os
from functools import partial

from chat import Room, User
from twisted.application import service, strports
from twisted.internet.protocol import Factory

import raft

application = service.Application("chat")
process = raft.NodeProcess(os.environ["RAFT_CONFIG"], Room())
process.setServiceParent(application)
users = Factory.forProtocol(partial(User, process.node))
strports.service(os.environ["CHAT"], users).setServiceParent(process)
