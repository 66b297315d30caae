"""A node as a Twisted application: RAFT_CONFIG=node1.toml twistd -n --pidfile= -y node.tac"""

import os

from twisted.application.service import Application

import raft

application = Application("raft")
raft.NodeProcess(os.environ.get("RAFT_CONFIG", "node.toml")).setServiceParent(application)
