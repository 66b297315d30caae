"""The load generator's worker, which reads orders and writes answers as lines of JSON.

`python -m raft.tools.bench.worker SOCKET` runs a worker in its own process, and `inside.py` runs
one in a node's process. The orders are `start` (a job), `measure` (for a given time) and `stop`.
Latencies are returned in a file and not through the socket, because there may be millions.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import UNIXServerEndpoint
from twisted.internet.protocol import Factory
from twisted.protocols.basic import LineOnlyReceiver
from twisted.python.failure import Failure

from raft.client import RaftClient
from raft.codec import PLAIN
from raft.errors import InvariantViolated
from raft.node.service import RaftService
from raft.security.credentials import Credentials
from raft.tools.bench.connections import LeaderConnections
from raft.tools.bench.generators import ClosedLoop, Issue, OpenLoop, keys, operations
from raft.transport.client.protocol import ClientConnection
from raft.transport.tls.client_side import client_tls

FILL_AT_ONCE = 500

Job = dict[str, Any]


class Worker:
    """Runs one load job at a time."""

    def __init__(self, reactor: Any, node: RaftService | None = None) -> None:
        """Use `node` for jobs whose target is "inside". Other jobs give their own addresses."""
        self._reactor = reactor
        self._node = node
        self._load: ClosedLoop | OpenLoop | None = None
        self._close: list[Callable[[], Any]] = []
        self._connections: LeaderConnections | None = None

    async def execute(self, order: Job) -> Job:
        """Carry out the benchmark's `start`, `measure` or `stop`, and return the answer."""
        orders: dict[str, Callable[[Job], Awaitable[Job]]] = {
            "start": self._start,
            "measure": self._measure,
            "stop": self._stop,
        }
        return await orders[order["order"]](order)

    async def _start(self, job: Job) -> Job:
        await self._stop(job)
        issue = await self._target(job)
        if job["fill"]:
            value_bytes = job.get("fill_bytes") or job["value_bytes"]
            await fill(issue, value_bytes, job.get("fill_keys", 0), job["prefix"])
        drawn = operations(job["operations"], job["value_bytes"], job["seed"], job["prefix"])
        if "per_second" in job:
            self._load = OpenLoop(self._reactor, issue, drawn, job["per_second"] / job["loaders"])
        else:
            self._load = ClosedLoop(self._reactor, issue, drawn, job["outstanding"])
        if self._connections is not None:
            self._load.on_error = self._connections.follow
        self._load.start()
        return {}

    async def _measure(self, order: Job) -> Job:
        if self._load is None:
            raise InvariantViolated("cannot measure, because no load was started; this is a bug")
        seconds = await self._load.measure(order["seconds"], order["count"])
        with open(order["latencies"], "wb") as file:
            self._load.latencies.tofile(file)
        load = self._load
        return {"seconds": seconds, "failures": load.failures, "load": load.extra_results()}

    async def _stop(self, _: Job) -> Job:
        if self._load is not None:
            load, self._load = self._load, None
            await load.stop()
        self._connections = None
        closing, self._close = self._close, []
        for close in closing:
            await (close() or _nothing())
        return {}

    async def _target(self, job: Job) -> Issue:
        match job["target"]:
            case "inside" if self._node is not None:
                return through(self._node)
            case "client" | "clients":
                count = job["clients"] if job["target"] == "clients" else 1
                return among([through(await self._client(job)) for _ in range(count)])
            case "connections":
                tls = client_tls(_credentials(job), job["token"], job["allow_plaintext"])
                self._connections = LeaderConnections(self._reactor, tls)
                self._close.append(self._connections.close)
                await self._connections.connect(job["leader"], job["connections"])
                return alone(self._connections.open, job["timeout_seconds"])
        raise InvariantViolated(f"this worker does not support the target {job['target']!r}")

    async def _client(self, job: Job) -> RaftClient:
        client = RaftClient(
            job["addresses"],
            timeout_seconds=job["timeout_seconds"],
            spread_reads=job["spread"],
            allow_plaintext=job["allow_plaintext"],
            tls=_credentials(job),
            token=job["token"],
        )
        self._close.append(client.close)
        await client.leader()
        return client


def _credentials(job: Job) -> Credentials | None:
    return Credentials(**job["tls"]) if job["tls"] else None


def among(issues: Sequence[Issue]) -> Issue:
    """Return an `Issue` that distributes operations over `issues` by their slot number."""
    if len(issues) == 1:
        return issues[0]
    count = len(issues)

    def issue(place: int, is_read: int, command: list[Any]) -> Deferred[Any]:
        return issues[place % count](place, is_read, command)

    return issue


def through(target: RaftService | RaftClient) -> Issue:
    """Return an `Issue` that calls the `read` and `write` methods of a node or a client."""
    read, write = target.read, target.write

    def issue(_: int, is_read: int, command: list[Any]) -> Deferred[Any]:
        return read(command) if is_read else write(command)

    return issue


def alone(connections: list[ClientConnection], timeout_seconds: float) -> Issue:
    """Return an `Issue` that sends each operation as a separate request, without batching."""
    count, encode, timeout_ms = len(connections), PLAIN.encode, int(timeout_seconds * 1000)

    def issue(place: int, is_read: int, command: list[Any]) -> Deferred[Any]:
        connection = connections[place % count]
        if is_read:
            return connection.read_batch([encode(command)], timeout_ms)
        return connection.write_batch([encode(command)], timeout_ms)

    return issue


async def fill(issue: Issue, value_bytes: int, count: int = 0, prefix: str = "") -> None:
    """Write `count` filler keys that the load never uses, or each of the load's keys if it is 0."""
    names = [f"filled-{number}" for number in range(count)] or keys(value_bytes, prefix)
    value = "v" * value_bytes
    for begin in range(0, len(names), FILL_AT_ONCE):
        part = names[begin : begin + FILL_AT_ONCE]
        await gatherResults([issue(0, 0, ["set", key, value]) for key in part])


async def _nothing() -> None:
    return None


class Orders(LineOnlyReceiver):
    """The worker's end of the control connection. Errors are sent back as answers."""

    delimiter = b"\n"

    def __init__(self, worker: Worker) -> None:
        """Pass the orders to `worker`."""
        self._worker = worker

    def lineReceived(self, line: bytes) -> None:
        """Carry out one order and send its answer."""
        executed = Deferred.fromCoroutine(self._worker.execute(json.loads(line)))
        executed.addErrback(lambda failure: {"error": failure_text(failure)}).addCallback(
            self._answer
        )

    def _answer(self, answer: Job) -> None:
        self.sendLine(json.dumps(answer).encode())  # type: ignore[no-untyped-call]


def failure_text(failure: Failure) -> str:
    """Return a failure as one line."""
    # What gatherResults raises wraps the first failure.
    inner: Any = getattr(failure.value, "subFailure", failure)
    return f"{inner.type.__name__}: {inner.getErrorMessage()}"


def serve(reactor: Any, path: str, worker: Worker) -> Deferred[Any]:
    """Listen for orders on the Unix socket `path`."""
    factory = Factory.forProtocol(lambda: Orders(worker))
    factory.noisy = False
    listening: Deferred[Any] = UNIXServerEndpoint(reactor, path, mode=0o600).listen(factory)
    return listening


def main(path: str) -> None:
    """Run a worker until the process is ended."""
    from twisted.internet import reactor

    serve(reactor, path, Worker(reactor))
    reactor.run()


if __name__ == "__main__":
    main(sys.argv[1])
