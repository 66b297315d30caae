"""The clusters and operations of `python_clients.py`, the same for each client library.

A system is an address, so that it can be sent to another process. `connect` yields its client.
Each operation takes the client and a worker's number, and returns what that worker repeats.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import shutil
import socket
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any, ClassVar

from attrs import frozen
from systems import HOST, START_SECONDS, CannotRun, free_ports, start_etcd, started

from raft.aio import AsyncClient, AsyncCoordination
from raft.blocking import BlockingClient, BlockingCoordination
from raft.testing.processes import ProcessCluster

VALUE = b"v" * 64
ZOOKEEPER_JAR = "/usr/share/java/zookeeper.jar"
Operation = Callable[[], object]


def enter_and_leave(lock: Any) -> None:
    with lock:
        pass


@frozen
class BlockingTxraft:
    """`BlockingClient` and `BlockingCoordination`."""

    name: ClassVar[str] = "txraft"
    address: str

    @classmethod
    def start(cls, stack: ExitStack, place: Path) -> BlockingTxraft:
        cluster = ProcessCluster(place / "txraft", machine="coordination")
        stack.callback(cluster.destroy)
        cluster.start_processes()
        with BlockingClient(cluster.addresses, timeout_seconds=START_SECONDS) as client:
            return cls(client.leader()[1])

    @contextmanager
    def connect(self) -> Iterator[Any]:
        with (
            BlockingClient(self.address, timeout_seconds=30) as client,
            BlockingCoordination(self.address, timeout_seconds=30) as recipes,
        ):
            yield client, recipes

    def write(self, both: Any, number: int) -> Operation:
        return partial(both[0].write, ["set", f"k{number}", VALUE])

    def free_lock(self, both: Any, number: int) -> Operation:
        return partial(enter_and_leave, both[1].lock(f"l{number}"))

    def one_lock(self, both: Any, _: int) -> Operation:
        return partial(enter_and_leave, both[1].lock("same"))

    def queue(self, both: Any, _: int) -> Operation:
        queue = both[1].queue("jobs")

        def put_and_finish() -> None:
            queue.put(VALUE)
            queue.get().done()

        return put_and_finish

    @contextmanager
    def watching(self, both: Any, seen: Callable[[], object]) -> Iterator[None]:
        def follow() -> None:
            for _ in watch:
                seen()

        with both[1].watch("k0") as watch:
            thread = threading.Thread(target=follow)
            thread.start()
            yield
        thread.join()


def zookeeper_commands(place: Path) -> tuple[list[list[str]], list[int]]:
    """Configure three nodes; return the commands that start them, and their client ports."""
    if not (find_spec("kazoo") and Path(ZOOKEEPER_JAR).exists()):
        raise CannotRun("install the package zookeeper, and pip install kazoo")
    ports, commands = free_ports(9), []
    servers = "".join(f"server.{n + 1}={HOST}:{ports[3 + n]}:{ports[6 + n]}\n" for n in range(3))
    for number, port in enumerate(ports[:3], 1):
        (home := place / f"zookeeper{number}").mkdir()
        (home / "myid").write_text(str(number))
        (home / "zoo.cfg").write_text(
            f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={home}\n"
            f"admin.enableServer=false\nclientPortAddress={HOST}\nclientPort={port}\n{servers}"
        )
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        commands.append(["java", "-Xmx1g", "-cp", ZOOKEEPER_JAR, main, str(home / "zoo.cfg")])
    return commands, ports[:3]


def zookeeper_role(port: int) -> str:
    """Return "leader" or "follower", or "" if the node is not serving."""
    with suppress(OSError), socket.create_connection((HOST, port), 2) as connection:
        connection.sendall(b"srvr")
        text = connection.makefile().read()
        return next((role for role in ("leader", "follower") if f"Mode: {role}" in text), "")
    return ""


@frozen
class Kazoo:
    """kazoo with its recipes, and ZooKeeper with its defaults."""

    name: ClassVar[str] = "kazoo"
    address: str

    @classmethod
    def start(cls, stack: ExitStack, place: Path) -> Kazoo:
        commands, ports = zookeeper_commands(place)
        for command in commands:
            stack.enter_context(started(command, place))
        deadline = time.monotonic() + 2 * START_SECONDS
        while time.monotonic() < deadline:
            for port in ports:
                if zookeeper_role(port) == "leader":
                    return cls(f"{HOST}:{port}")
            time.sleep(0.5)
        raise CannotRun("no leader was elected")

    @contextmanager
    def connect(self) -> Iterator[Any]:
        from kazoo.client import KazooClient

        client = KazooClient(self.address)
        client.start()
        try:
            yield client
        finally:
            client.stop()
            client.close()

    def write(self, client: Any, number: int) -> Operation:
        client.ensure_path(f"/k{number}")
        return partial(client.set, f"/k{number}", VALUE)

    def free_lock(self, client: Any, number: int) -> Operation:
        return partial(enter_and_leave, client.Lock(f"/l{number}"))

    def one_lock(self, client: Any, _: int) -> Operation:
        return partial(enter_and_leave, client.Lock("/same"))

    def queue(self, client: Any, _: int) -> Operation:
        """`LockingQueue` is the one that offers an item again if its worker dies."""
        queue = client.LockingQueue("/jobs")

        def put_and_finish() -> None:
            queue.put(VALUE)
            # Its wait can miss an item that another worker has locked and then left.
            while queue.get(timeout=0.1) is None:
                pass
            queue.consume()

        return put_and_finish

    @contextmanager
    def watching(self, client: Any, seen: Callable[[], object]) -> Iterator[None]:
        is_wanted = [True]

        def changed(*given: Any) -> bool:
            # Its first call, without an event, gives the present value.
            if given[2] is not None and is_wanted:
                seen()
            return bool(is_wanted)

        client.DataWatch("/k0", changed)
        yield
        is_wanted.clear()


@frozen
class AsyncTxraft:
    """`AsyncCoordination`."""

    name: ClassVar[str] = "txraft"
    address: str

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Any]:
        async with (
            AsyncClient(self.address, timeout_seconds=30) as client,
            AsyncCoordination(client) as keys,
        ):
            yield keys

    def set(self, keys: Any, number: int) -> Callable[[], Awaitable[object]]:
        return partial(keys.set, f"k{number}", VALUE)

    def get(self, keys: Any, number: int) -> Callable[[], Awaitable[object]]:
        return partial(keys.get, f"k{number}")


@frozen
class Aetcd:
    """aetcd, and etcd with its defaults."""

    name: ClassVar[str] = "aetcd"
    port: int

    @classmethod
    def start(cls, stack: ExitStack, place: Path) -> Aetcd:
        if not (find_spec("aetcd") and shutil.which("etcd")):
            raise CannotRun("install the package etcd-server, and pip install aetcd")
        return cls(int(start_etcd(stack, place).rpartition(":")[2]))

    def connect(self) -> Any:
        import aetcd

        return aetcd.Client(HOST, self.port)

    def set(self, client: Any, number: int) -> Callable[[], Awaitable[object]]:
        return partial(client.put, b"k%d" % number, VALUE)

    def get(self, client: Any, number: int) -> Callable[[], Awaitable[object]]:
        return partial(client.get, b"k%d" % number)


def repeat(operation: Operation, until: float) -> int:
    done = 0
    while time.monotonic() < until:
        operation()
        done += 1
    return done


def thread_rate(name: str, system: Any, workers: int, seconds: float) -> float:
    """Return the rate of threads that share a client."""
    with system.connect() as client, ThreadPoolExecutor(workers) as pool:
        operations = [getattr(system, name)(client, number) for number in range(workers)]
        operations[0]()
        began = time.monotonic()
        done = sum(pool.map(partial(repeat, until=began + seconds), operations))
        return done / (time.monotonic() - began)


def process_rate(
    name: str, system: Any, workers: int, seconds: float, start_method: str = "spawn"
) -> float:
    """Return the rate of processes with a client each."""
    context = multiprocessing.get_context(start_method)
    with context.Manager() as manager, ProcessPoolExecutor(workers, context) as pool:
        work = partial(_in_process, name, system, seconds, manager.Barrier(workers))
        return sum(pool.map(work, range(workers)))


def _in_process(name: str, system: Any, seconds: float, ready: Any, number: int) -> float:
    with system.connect() as client:
        operation = getattr(system, name)(client, number)
        operation()
        ready.wait(60)
        began = time.monotonic()
        rate = repeat(operation, began + seconds) / (time.monotonic() - began)
        # The end of a process would slow those that still measure.
        ready.wait(60)
        return rate


def watch_rate(system: Any, workers: int, seconds: float) -> float:
    """Return the rate of changes, if each waits until all watches have seen the one before."""
    seen = threading.Semaphore(0)

    def change() -> None:
        write()
        for _ in range(workers):
            if not seen.acquire(timeout=30):
                raise CannotRun("a watch missed a change")

    with system.connect() as client, ExitStack() as stack:
        write = system.write(client, 0)
        for _ in range(workers):
            stack.enter_context(system.watching(client, seen.release))
        change()
        began = time.monotonic()
        return repeat(change, began + seconds) / (time.monotonic() - began)


def task_rate(name: str, system: Any, workers: int, seconds: float) -> float:
    """Return the rate of asyncio tasks that share a client."""

    async def task(operation: Callable[[], Awaitable[object]], until: float) -> int:
        done = 0
        while time.monotonic() < until:
            await operation()
            done += 1
        return done

    async def measure() -> float:
        async with system.connect() as client:
            await asyncio.gather(*(system.set(client, number)() for number in range(workers)))
            operations = [getattr(system, name)(client, number) for number in range(workers)]
            began = time.monotonic()
            done = await asyncio.gather(*(task(each, began + seconds) for each in operations))
            return sum(done) / (time.monotonic() - began)

    return asyncio.run(measure())
