"""A node as a Twisted application: RAFT_CONFIG=node1.toml twistd -n --pidfile= -y node.tac

It takes signals and tells systemd as `twistd raft` does. Its log is twistd's own, so leave that on
standard output.
"""

import os

from twisted.application.service import Application

from raft.tap import Options, makeService

options = Options()
options.parseOptions(["--config", os.environ.get("RAFT_CONFIG", "node.toml")])
application = Application("raft")
makeService(options).setServiceParent(application)
