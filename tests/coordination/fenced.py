"""A program: a node with a singleton inside, whose effects go into a file that all share."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import Any

from twisted.application.internet import TimerService
from twisted.internet import defer, task

from raft import RaftClient, RaftError
from raft.config import read_config
from raft.coordination import Coordination, CoordinationMachine, Hold, SingletonService
from raft.tap import make_node


class AnnouncedTimer(TimerService):
    """Prints when it starts and when it stops."""

    def startService(self) -> None:
        print("started", flush=True)
        super().startService()

    def stopService(self) -> Any:
        print("stopping", flush=True)
        return super().stopService()


async def main(reactor: Any, path: str, journal: str, lease_seconds: str) -> None:
    config = read_config(path)
    node = make_node(config, reactor, CoordinationMachine())
    coordination = Coordination(RaftClient([member.clients for member in config.members]))
    effects = os.open(journal, os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    def act(hold: Hold) -> None:
        # This one is not checked, on purpose: only its proof protects it.
        fenced = coordination.commit([hold.proof], [["set", "fence", hold.token]])
        fenced.addErrback(lambda failure: failure.trap(RaftError))
        with suppress(RaftError):
            hold.check()
            os.write(effects, f"{hold.token} {node.id}\n".encode())

    def child(hold: Hold) -> TimerService:
        return AnnouncedTimer(0.02, act, hold)

    node.startService()
    SingletonService(
        child, coordination, "s", float(lease_seconds), overdue=lambda: print("overdue", flush=True)
    ).startService()
    await defer.Deferred()


if __name__ == "__main__":
    task.react(main, sys.argv[1:])
