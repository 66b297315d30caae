"""A node or the client of `instructions.py`, which sets its clock and decides when it runs.

    python instructions_process.py ARGUMENTS_OF_TWISTD...
    python instructions_process.py client ADDRESS...

The clocks are replaced before the imports of Twisted and txraft, which keep references to them.
"""

from __future__ import annotations

import itertools
import mmap
import os
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial, partialmethod
from operator import getitem
from pathlib import Path
from typing import Any, NamedTuple

NEVER_SECONDS = 3600.0
KEYS = [f"key-{number:012}" for number in range(100)]
VALUE = "v" * 64
CONNECTIONS = 100


class Workload(NamedTuple):
    """A state machine, the operations in one round, and the number of measured rounds."""

    machine: str
    at_once: int
    rounds: int


WORKLOADS = {
    "W3n": Workload("kv", 1, 500),
    "W4l": Workload("kv", 1, 500),
    "W4p": Workload("kv", 1000, 10),
    "W4c": Workload("kv", 1000, 10),
    "W1": Workload("kv", 1000, 10),
    "W5": Workload("kv", 1, 20),
    "command": Workload("booking_classes:Hall", 1, 500),
    "orders": Workload("orders_class:Shop", 1, 500),
}


def shared_time(path: Path) -> Any:
    """Return an array of one time, which all processes that open `path` share."""
    with path.open("a+b") as file:
        file.truncate(8)
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("d")


def hand_over_control() -> None:
    """Replace the clocks, and let an idle reactor wait for a byte from `instructions.py`."""
    now, due = shared_time(Path("now")), shared_time(Path(f"due.{os.getpid()}"))
    time.time = time.monotonic = time.perf_counter = partial(getitem, now, 0)
    sys.setswitchinterval(1.0)

    from raft.runtime import clock

    clock.elapsed_seconds = partial(getitem, now, 0)

    from twisted.internet import reactor

    from raft.runtime import monotonic_reactor

    monotonic_reactor.LOOK_SECONDS = NEVER_SECONDS
    connection = socket.socket(socket.AF_UNIX)
    connection.connect("turns")
    socket.send_fds(connection, [b"%d" % os.getpid()], [reactor._poller.fileno()])
    poll, turns = reactor.doIteration, connection.detach()

    def iterate(seconds: float | None) -> None:
        if seconds != 0:
            due[0] = now[0] + (seconds or NEVER_SECONDS)
            if not os.read(turns, 1):
                os._exit(1)
        poll(0)

    reactor.doIteration = iterate


def run_node() -> None:
    """Run twistd with a node that finds neither its disk nor its state machine slow."""
    from twisted.scripts.twistd import run

    from raft import tap
    from raft.node.watchdog.timers import KernelTimer
    from raft.storage.wal.brief_wait import BriefWait

    tap.LATE_SECONDS = NEVER_SECONDS
    KernelTimer.start = lambda self, seconds: None
    BriefWait.__init__ = partialmethod(BriefWait.__init__, most_seconds=NEVER_SECONDS)
    run()


async def operation_of(name: str, client: Any) -> Callable[[], Any]:
    """Return a function that starts one operation of a workload."""
    if name == "command":
        from booking_classes import PRICE, DeferredHall

        hall, seats = DeferredHall(client), itertools.count()
        return lambda: hall.book(next(seats), "Ada", PRICE)
    if name == "orders":
        return next_order_call()
    keys = itertools.cycle(KEYS)
    if name == "W4c":
        from raft.codec import PLAIN
        from raft.transport.client.dialling import dial

        _, address = await client.leader()
        made = itertools.cycle(
            [await dial(client.reactor, address, 60) for _ in range(CONNECTIONS)]
        )
        return lambda: next(made).read_batch([PLAIN.encode(["get", next(keys)])], 60_000)
    if name in ("W4l", "W4p"):
        return lambda: client.read(["get", next(keys)])
    value = bytes(1 << 20) if name == "W5" else VALUE
    return lambda: client.write(["set", next(keys), value])


def next_order_call() -> Callable[[], Any]:
    """Return a function that makes the next call of the order mix with a blocking client."""
    from orders_class import CUSTOMERS, RemoteShop, UnknownItem, mixed_calls

    from raft.blocking import BlockingClient

    # A blocking client refuses the reactor's thread.
    thread = ThreadPoolExecutor(1)
    shop = RemoteShop(BlockingClient(sys.argv[2:], timeout_seconds=60))
    thread.submit(shop.open, 0).result()
    calls = iter([*mixed_calls(0, range(CUSTOMERS), 10_000)])

    async def call() -> None:
        name, given = next(calls)
        with suppress(UnknownItem):
            thread.submit(getattr(shop, name), **given).result()

    return call


async def run_client(reactor: Any) -> None:
    """Answer each line of standard input: name the leader, or do one round of a workload."""
    from raft import RaftClient

    client, operations = RaftClient(sys.argv[2:], timeout_seconds=60), {}
    # This blocks the reactor, so that each round starts in the last one's callback.
    while name := os.read(0, 64).decode().strip():
        if name == "leader":
            leader, _ = await client.leader()
            print(leader, flush=True)
            continue
        if name not in operations:
            operations[name] = await operation_of(name, client)
        for _ in range(WORKLOADS[name].at_once - 1):
            operations[name]().addErrback(abort)
        await operations[name]()
        os.write(1, b"\n")


def abort(failure: object) -> None:
    """End the client, because the counts of failed operations mean nothing."""
    print(failure, file=sys.stderr, flush=True)
    os._exit(1)


if __name__ == "__main__":
    hand_over_control()
    if sys.argv[1] == "client":
        from twisted.internet.task import react

        react(run_client)
    else:
        run_node()
