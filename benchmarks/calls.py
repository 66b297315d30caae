"""Python calls of a lone write, and of an idle cluster: counts are steady where times are not.

    python benchmarks/calls.py

Three nodes and the caller share one process. The count of a write is the commonest one, and that of
the idle cluster the least of three. The nodes wait up to a second for their disks, so that the load
of the host matters little. A very busy one can raise a count, so take the least of a few runs.
"""

from __future__ import annotations

import itertools
import json
import statistics
import sys
import threading
import time

from twisted.internet import task

import raft
from raft.node import registry

COUNTER = itertools.count()
WRITES = 200
IDLE_SECONDS = 2.0


def count(frame, event, argument) -> None:
    if event == "call":
        next(COUNTER)


async def write_calls(name: str) -> float:
    leader = await registry.nodes[name].when_leader()
    before = next(COUNTER)
    try:
        await raft.write(leader, ["set", "key", 1])
    except raft.RaftError:
        return float("inf")
    return next(COUNTER) - before


async def idle_calls(reactor) -> float:
    before, begun = next(COUNTER), time.monotonic()
    await task.deferLater(reactor, IDLE_SECONDS)
    return (next(COUNTER) - before) / (time.monotonic() - begun)


async def main(reactor) -> None:
    names = await raft.test_cluster()
    for node in registry.nodes.values():
        node.components.storage._thread.wait.most_seconds = 1.0
    sys.setprofile(count)
    idle, timers = [], []
    for _ in range(3):
        idle.append(await idle_calls(reactor))
        timers.append(len(reactor.getDelayedCalls()))
    writes = [await write_calls(names[0]) for _ in range(WRITES)]
    sys.setprofile(None)
    print(
        json.dumps(
            {"write": statistics.mode(writes), "idle": round(min(idle)), "timers": min(timers)}
        )
    )
    for name in names:
        await raft.stop_node(name)


if __name__ == "__main__":
    threading.setprofile(count)
    task.react(main)
