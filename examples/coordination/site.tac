"""A web site on three nodes, of which one runs the scheduler. Each has the cluster inside.

    raft init site --machine coordination
    RAFT_CONFIG=site/node1.toml SITE_PORT=8081 twistd -ny site.tac --pidfile=

Start node2 and node3 alike, open any of the pages, and kill the process that it names.
"""

import json
import os
from typing import Any

from twisted.application.internet import TCPServer, TimerService
from twisted.application.service import Application
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web import pages, resource, server, static, util

from raft import OrderedServices, RaftClient, RaftError, make_node
from raft.config import read_config
from raft.coordination import Coordination, CoordinationMachine, Hold, SingletonService

log = Logger(namespace="site")
config = read_config(os.environ["RAFT_CONFIG"])
node = make_node(config, machine=CoordinationMachine())
coordination = Coordination(RaftClient([member.clients for member in config.members]))


async def run_job(hold: Hold) -> None:
    record = [["add", "job/runs", 1], ["set", "job/by", node.id], ["set", "job/token", hold.token]]
    try:
        # With the proof, a scheduler that was replaced changes nothing.
        await coordination.commit([hold.proof], record)
    except RaftError as error:
        log.warn("The job has no answer: {error}", error=error)


def scheduler(hold: Hold) -> TimerService:
    return TimerService(0.5, run_job, hold)


def page(rows: list[list[Any]]) -> resource.IResource:
    return static.Data(json.dumps({key: value for key, value, _ in rows}).encode(), "text/plain")


def outage(failure: Failure) -> resource.IResource:
    return pages.errorPage(503, "No majority", failure.getErrorMessage())


class Home(resource.Resource):
    def __init__(self) -> None:
        resource.Resource.__init__(self)

    def getChild(self, path: bytes, request: server.Request) -> resource.IResource:
        return util.DeferredResource(coordination.scan("job/").addCallbacks(page, outage))


application = Application("site")
services = OrderedServices()  # the scheduler stops first, while its node still serves
services.setServiceParent(application)
node.setServiceParent(services)
port = int(os.environ["SITE_PORT"])
TCPServer(port, server.Site(Home()), interface="127.0.0.1").setServiceParent(services)
SingletonService(scheduler, coordination, "scheduler", lease_seconds=5).setServiceParent(services)
