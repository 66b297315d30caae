"""A cluster under load: control of the workers, and measurement over an interval.

The subclasses are `LocalCluster`, which the benchmark starts, and `ExistingCluster`. The load
always comes from other processes. This process only sends them orders, and sleeps during a
measurement.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from array import array
from collections.abc import Mapping, Sequence
from pathlib import Path

from attrs import Factory, asdict, define, field, frozen
from twisted.internet.defer import Deferred, gatherResults

from raft.errors import RaftError
from raft.ops.process_usage import Usage, usage
from raft.security.credentials import Credentials
from raft.testing.processes import start_process
from raft.tools.bench.generators import summary
from raft.tools.bench.loader import Loader
from raft.tools.bench.plan import Row, Task
from raft.tools.bench.rows import COUNTED, Counts, most_term, parts, synced, used

TIMEOUT_SECONDS = 10.0
"""The timeout of each operation."""
SEVERAL = ("connections", "clients")
"""The targets whose load may come from several processes."""
Statuses = Mapping[str, Mapping[str, object] | None]


@frozen
class Measurements:
    """The cumulative resource usage of each process and the counters of each node, by name."""

    usages: Mapping[str, Usage]
    counts: Counts


@define(eq=False)
class Loaded(ABC):
    """One cluster and its load generators. `async with` sets them up and shuts them down.

    Attributes:
        task: the workload and the plan.
        leader: the id of the last known leader.
        nodes: the number of voters.
    """

    task: Task
    nodes: int = Factory(lambda self: self.task.plan.nodes, takes_self=True)
    leader: str = field(init=False, default="")
    _loaders: list[Loader] = field(init=False, factory=list)
    _sockets: Path = field(init=False, factory=lambda: Path(tempfile.mkdtemp(prefix="raft-")))
    """A separate directory with a short path, since Unix socket paths are limited to 100 bytes."""

    async def __aenter__(self) -> Loaded:
        """Prepare the cluster.

        Raises:
            RaftError: the cluster cannot be measured. All started processes have been stopped.
        """
        try:
            await self.prepare()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        """Stop everything that was started."""
        await self.close()

    async def close(self) -> None:
        """Stop the load generators, without waiting for operations in flight."""
        for loader in self._loaders:
            loader.close()
        self._loaders.clear()
        shutil.rmtree(self._sockets, ignore_errors=True)

    # -- The cluster ---------------------------------------------------------------------------

    @property
    @abstractmethod
    def directory(self) -> Path:
        """The directory for the load generators' files."""

    @property
    @abstractmethod
    def addresses(self) -> Sequence[str]:
        """The client addresses of the nodes."""

    @property
    @abstractmethod
    def leader_address(self) -> str:
        """The client address of the leader."""

    @abstractmethod
    async def prepare(self) -> None:
        """Start the cluster or connect to it, and find its leader."""

    @abstractmethod
    async def statuses(self) -> Statuses:
        """Return each node's status, or None for a node that does not answer."""

    @property
    def credentials(self) -> Credentials | None:
        """The TLS credentials of the load generators, or None without TLS."""
        running = self.task.plan.running
        return running.tls if running is not None else None

    @property
    def pids(self) -> dict[str, int]:
        """The process ids of the nodes that were started here."""
        return {}

    # -- Load ----------------------------------------------------------------------------------

    async def start_load(self, outstanding: int, value_bytes: int, **special: object) -> None:
        """Start the load generators, with `outstanding` operations in flight among them.

        The load runs until `stop_load`. `special` overrides fields of the job that each worker is
        sent.
        """
        await self._connect()
        workload, plan, count = self.task.workload, self.task.plan, len(self._loaders)
        jobs = [
            {
                "order": "start",
                "target": workload.target,
                "operations": workload.operations,
                "outstanding": part,
                "value_bytes": value_bytes,
                "addresses": list(self.addresses),
                "leader": self.leader_address,
                "allow_plaintext": plan.running is not None and plan.running.allow_plaintext,
                "tls": asdict(self.credentials) if self.credentials else None,
                "token": plan.running.token if plan.running is not None else "",
                "prefix": plan.running.prefix if plan.running is not None else "",
                "connections": max(1, plan.connections // count),
                "fill": number == 0 and not workload.writes,
                "spread": workload.spread,
                "clients": max(1, plan.clients // count),
                "loaders": count,
                "timeout_seconds": TIMEOUT_SECONDS,
                "seed": number,
                **special,
            }
            for number, part in enumerate(parts(outstanding, count))
        ]
        # Start them in sequence, because the first one writes the keys that the others read.
        for loader, job in zip(self._loaders, jobs, strict=True):
            await loader.order(job)

    async def stop_load(self) -> None:
        """Stop issuing operations, and wait for those in flight."""
        await self._all([{"order": "stop"} for _ in self._loaders])

    async def _connect(self) -> None:
        if self._loaders:
            return
        if self.task.workload.target == "inside":
            inside = Loader(self.task.reactor, self.socket(self.leader), self.pids[self.leader])
            self._loaders.append(inside)
        else:
            several = self.task.workload.target in SEVERAL
            count = self.task.plan.load_processes if several else 1
            for number in range(1, count + 1):
                self._loaders.append(self._new_loader(f"load{number}"))
        for loader in self._loaders:
            await loader.connect()

    def socket(self, name: str) -> Path:
        """Return the path of the socket on which the worker `name` receives orders."""
        return self._sockets / f"{name}.load"

    def _new_loader(self, name: str) -> Loader:
        socket = self.socket(name)
        command = [sys.executable, "-m", "raft.tools.bench.worker", str(socket)]
        process: subprocess.Popen[bytes] = start_process(command, self.directory / f"{name}.log")
        return Loader(self.task.reactor, socket, process.pid, process)

    async def _all(self, orders: list[Row], seconds: float = 0.0) -> list[Row]:
        pairs = zip(self._loaders, orders, strict=True)
        return await gatherResults(
            [Deferred.fromCoroutine(loader.order(order, seconds)) for loader, order in pairs]
        )

    # -- Measurement ---------------------------------------------------------------------------

    async def measured(self, seconds: float, count: int = 0) -> Row:
        """Measure the running load for `seconds`, or until `count` operations have finished.

        Returns a dict with the throughput, latencies, failures, elections and resource usage.

        Raises:
            RaftError: no operation succeeded.
        """
        count_each = -(-count // len(self._loaders))
        orders: list[Row] = [
            {
                "order": "measure",
                "seconds": seconds,
                "count": count_each,
                "latencies": str(self.directory / f"latencies{number}"),
            }
            for number in range(len(self._loaders))
        ]
        before, begun = await self.read_counters(), time.monotonic()
        answers = await self._all(orders, seconds)
        taken, used_here = time.monotonic() - begun, self._used_here()
        after = await self.read_counters(used_here)
        latencies, failures = _joined(orders, answers)
        row: Row = {**summary(latencies, max(answer["seconds"] for answer in answers))}
        row["seconds"] = taken
        row["failures"] = failures
        row["elections"] = most_term(after.counts) - most_term(before.counts)
        row["load"] = [answer.get("load", {}) for answer in answers]
        if not latencies:
            raise RaftError(
                f"nothing was answered in {taken:.1f} s (elections: {row['elections']}, "
                f"failures: {failures or 'none'}): is this host busy with something else?"
            )
        return row | self.usage_between(before, after, taken, row["ops_per_second"])

    def usage_between(
        self, before: Measurements, after: Measurements, seconds: float, rate: float
    ) -> Row:
        """Return the resource usage and the node counters between two measurements.

        `rate` is the throughput in operations per second, or 0 if it does not apply.
        """
        nodes = {id: "leader" if id == self.leader else "follower" for id in after.counts}
        roles = nodes | {each.path.stem: "load" for each in self._outside}
        begun = {
            name
            for name, now in after.usages.items()
            if now.pid and (name not in before.usages or before.usages[name].pid != now.pid)
        }
        return {
            "processes": used(before.usages, after.usages, seconds, roles, rate),
            "nodes": synced(before.counts, after.counts, seconds, begun),
        }

    async def read_counters(self, used_here: Mapping[str, Usage] | None = None) -> Measurements:
        """Return the processes' current resource usage and the nodes' counters.

        The usage of processes on this host is read last, unless it is given as `used_here`.
        """
        statuses = await self.statuses()
        # The status of a node that has stopped or diverged lacks the counters.
        answered = {
            id: status
            for id, status in statuses.items()
            if status is not None and all(name in status for name in COUNTED)
        }
        counts = {
            id: (*(int(str(status[name])) for name in COUNTED),) for id, status in answered.items()
        }
        told = {
            id: Usage(
                float(str(status["cpu_seconds"])),
                int(str(status["resident_bytes"])),
                int(str(status.get("most_resident_bytes", 0))),
            )
            for id, status in answered.items()
            if "cpu_seconds" in status and "resident_bytes" in status
        }
        return Measurements({**told, **(used_here or self._used_here())}, counts)

    @property
    def _outside(self) -> list[Loader]:
        return [each for each in self._loaders if each.process is not None]

    def _used_here(self) -> dict[str, Usage]:
        pids = self.pids | {loader.path.stem: loader.pid for loader in self._outside}
        found = {name: usage(pid) for name, pid in pids.items()}
        return {name: each for name, each in found.items() if each is not None}


def _joined(orders: list[Row], answers: list[Row]) -> tuple[array[float], dict[str, int]]:
    """Merge the latencies and failures of all load generators."""
    latencies: array[float] = array("d")
    failures: dict[str, int] = {}
    for order, answer in zip(orders, answers, strict=True):
        path = Path(str(order["latencies"]))
        with path.open("rb") as file:
            latencies.frombytes(file.read())
        path.unlink()
        for name, number in answer["failures"].items():
            failures[name] = failures.get(name, 0) + number
    return latencies, failures


def failed(error: BaseException) -> str:
    """Return an error's specific message, without the general description of its class."""
    return ": ".join(map(str, error.args)) if isinstance(error, RaftError) else str(error)
