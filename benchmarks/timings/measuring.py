"""The clusters of all sections, and how their CPU time is taken and shown."""

import argparse
import gc
import os
import resource
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Any

from twisted.internet import defer, reactor, threads

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

OPTIONS = argparse.Namespace()
ROOT = Path(__file__).parents[2]
APPS = "benchmarks.timings.apps"
TIMEOUT_SECONDS = 200
RAFT = [sys.executable, "-c", "from raft.cli.main import main; main()"]

Milliseconds = tuple[float, float]
"""Those of the caller, and those of the nodes."""


class Cluster(ExitStack):
    """Node processes, and a blocking client of them. A capitalized machine is one of `APPS`."""

    def __init__(self, machine: str, **settings: object) -> None:
        super().__init__()
        self.root = Path(self.enter_context(tempfile.TemporaryDirectory()))
        # The installed package comes first, so that another release can be measured.
        installed = Path(sys.modules["raft"].__file__).parents[1]
        os.environ["PYTHONPATH"] = os.pathsep.join(map(str, (installed, ROOT, self.root)))
        self.processes = ProcessCluster(
            self.root,
            OPTIONS.nodes,
            machine=f"{APPS}:{machine}" if machine[0].isupper() else machine,
            settings={"http_api": True, "forward": True, "election_timeout": 1.5} | settings,
            tls=OPTIONS.tls,
        )
        self.callback(self.processes.destroy)
        self.addresses = self.processes.addresses
        self.options: dict[str, Any] = {"timeout_seconds": TIMEOUT_SECONDS}
        if OPTIONS.tls:
            self.options["tls"] = self.processes.credentials("admin")
        self.client = self.enter_context(BlockingClient(self.addresses, **self.options))
        self.start()

    def start(self) -> None:
        """Start the nodes, and wait for a leader."""
        self.processes.start_processes()
        self.leader = self.processes.nodes[self.client.leader_status()["id"]]

    def cpu_seconds(self) -> float:
        running = (each.process for each in self.processes.nodes.values() if each.running)
        return sum(_seconds_of(each.pid) for each in running)

    def start_raft(self, *words: object, **options: Any) -> subprocess.Popen[str]:
        """Start a command."""
        environment = os.environ | {
            "RAFT_ENDPOINTS": ",".join(self.addresses),
            "RAFT_TIMEOUT": "200",
        }
        if OPTIONS.tls:
            environment["RAFT_CERTIFICATE"] = "tls/admin.pem"
        command = [*RAFT, *map(str, words)]
        return subprocess.Popen(command, cwd=self.root, env=environment, text=True, **options)

    def raft(self, *words: object, given: str = "") -> None:
        """Run a command, which must succeed."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = self.start_raft(*words, **pipes)
        output, _ = process.communicate(given)
        assert process.returncode == 0, output[-500:]


def _seconds_of(pid: int) -> float:
    """Return the CPU time of a process, with that of its ended children, which check snapshots."""
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    # This is the id that clock_getcpuclockid returns.
    return time.clock_gettime(~pid << 3 | 2) + sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def chosen(*machines: str) -> list[str]:
    return [each for each in machines if OPTIONS.only in ("", each)]


def scaled(*sizes: int) -> list[int]:
    return [max(1, round(each * OPTIONS.scale)) for each in sizes]


def _own_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


@contextmanager
def timed(cluster: Cluster | None, found: list[Milliseconds], times: int = 1) -> Iterator[None]:
    """Add the CPU time of the block to `found`, divided by `times`."""
    # Otherwise the size of this program would decide the cost of a full collection.
    gc.collect()
    gc.freeze()
    of_nodes = cluster.cpu_seconds if cluster else float
    nodes, caller = of_nodes(), _own_seconds()
    yield
    found.append(((_own_seconds() - caller) * 1e3 / times, (of_nodes() - nodes) * 1e3 / times))


def show(name: str, sizes: Sequence[int], found: list[Milliseconds]) -> None:
    cells = [f"{size}\t{a:.2f}\t{b:.2f}" for size, (a, b) in zip(sizes, found, strict=True)]
    print(name, *cells, f"x{sum(found[-1]) / max(sum(found[0]), 1e-6):.1f}", sep="\t", flush=True)


def row(
    name: str,
    cluster: Cluster | None,
    sizes: Sequence[int],
    work: Callable[[Any], object],
    prepare: Callable[[int], object] = lambda size: size,
    times: int = 1,
) -> None:
    """Show the time of `work` for each size. It gets the untimed result of `prepare`."""
    found: list[Milliseconds] = []
    for size in (sizes := scaled(*sizes)):
        given = prepare(size)
        with timed(cluster, found, times):
            for _ in range(times):
                work(given)
    show(name, sizes, found)


def once(name: str, cluster: Cluster | None, work: Callable[[], object], times: int = 1) -> None:
    """Show the time of an operation that has no size."""
    with timed(cluster, found := [], times):
        for _ in range(times):
            work()
    show(name, [1], found)


def records(count: int) -> list[dict[str, object]]:
    return [{"name": f"name {each}", "cents": each, "owner": 1} for each in range(count)]


@cache
def _running_reactor() -> Any:
    threading.Thread(target=reactor.run, args=(False,), daemon=True).start()
    return reactor


def in_reactor(function: Callable[[], Awaitable[Any] | object]) -> Any:
    return threads.blockingCallFromThread(_running_reactor(), defer.maybeDeferred, function)
