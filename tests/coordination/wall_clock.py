"""A program: its cluster ends, and its reactor's clock is set back by an hour. Does it stop?"""

from __future__ import annotations

import os
import sys
import threading
import time
from typing import Any

from twisted.internet import task

import raft
from raft.coordination import Coordination, CoordinationMachine, SingletonService
from tests.coordination.planted import injected
from tests.coordination.scenes import Child

STILL_RUNS = 7


async def main(reactor: Any) -> None:
    behind = 0
    reactor.seconds = lambda: time.time() - behind
    (name,) = await raft.test_cluster(CoordinationMachine, 1)
    client = raft.RaftClient(raft.status(name)["members"][0]["client_address"])
    active: list[Any] = []
    SingletonService(Child(active, client.reactor), Coordination(client), "s", 2).startService()
    while not active:
        await task.deferLater(client.reactor, 0.01)
    behind = 3600
    await raft.stop_node(name)
    # The injected fault takes an hour, so a short wait shows it. A loaded host may need long.
    timer = threading.Timer(3 if sys.argv[1:] else 60, os._exit, [STILL_RUNS])
    timer.start()
    while active:
        await task.deferLater(client.reactor, 0.01)
    os._exit(0)


if __name__ == "__main__":
    with injected(*sys.argv[1:]):
        task.react(main)
