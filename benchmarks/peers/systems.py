"""The systems that are compared: how each one is started, loaded and stopped.

Each is a class with `missing`, which says what must be installed, and `start`, which starts a
cluster of three nodes and a load generator. A generator measures one turn for each line on its
standard input and prints one JSON object for it. Between turns the cluster is idle.
"""

from __future__ import annotations

import json
import os
import select
import shutil
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any, ClassVar, Protocol

from attrs import frozen
from checkouts import THIS_CHECKOUT, code_of

from raft.testing.processes import ProcessCluster

HERE = Path(__file__).parent
START_SECONDS = 30.0
ANSWER_SECONDS = 60.0
HOST = "127.0.0.1"

Measurements = dict[str, Any]
Turn = Callable[[], Measurements]


@frozen
class Shape:
    """One line: a workload of `raft bench`, and how the others are loaded alike.

    Attributes:
        workload: as `raft bench` names it.
        outstanding: operations under way, over all clients.
        value_bytes: the size of a value.
        clients: how many issue, for systems that are loaded from inside.
        connections: of systems that are loaded over sockets.
        inside: whether the load is inside the leader's process.
        reads: whether these are linearizable reads.
    """

    workload: str
    outstanding: int
    value_bytes: int = 64
    clients: int = 1
    connections: int = 1
    inside: bool = False
    reads: bool = False


@frozen
class Span:
    """How long load runs before it is measured, and how long it is, in seconds."""

    warm_up: float
    seconds: float


class CannotRun(Exception):
    """A system did not start, or its load ended with an error; the text says why."""


class System(Protocol):
    """One that stands side by side with the others.

    Attributes:
        name: as it calls itself.
        durable: whether what it answers is on the disks of a majority.
        workloads: what it is measured in; empty for all.
    """

    name: str
    durable: bool
    workloads: ClassVar[frozenset[str]]

    def missing(self) -> str:
        """Say what is not there, and how to get it; nothing where all is."""

    def start(self, stack: ExitStack, shape: Shape, span: Span, place: Path) -> Turn:
        """Start a cluster in `place` that ends with `stack`; return what measures one turn."""


@contextmanager
def started(
    command: Sequence[str], place: Path, environment: Mapping[str, str] | None = None
) -> Iterator[subprocess.Popen[str]]:
    """Run a process in the background; kill it in the end. Its errors go to a file in `place`."""
    with (place / "errors.log").open("a") as errors:
        process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
            cwd=place,
            env={**os.environ, **(environment or {})},
        )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def take_turn(place: Path, *generators: Any) -> Measurements:
    """Ask the generators for a turn, and return the first result."""
    with suppress(BrokenPipeError):
        for each in generators:
            print(file=each.stdin, flush=True)
    ready, _, _ = select.select([each.stdout for each in generators], [], [], ANSWER_SECONDS)
    if not ready:
        raise CannotRun(f"no result within {ANSWER_SECONDS:.0f} s")
    line = ready[0].readline()
    try:
        found: Measurements = json.loads(line)
    except ValueError:
        errors = (place / "errors.log").read_text()[-300:].strip()
        raise CannotRun(errors or f"the generator printed {line[:200]!r}") from None
    return found


def free_ports(count: int) -> list[int]:
    """Return ports that nobody listened on just now."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for each in sockets:
            each.bind((HOST, 0))
        return [each.getsockname()[1] for each in sockets]


@frozen
class Ours:
    """A checkout of this library, by `raft bench`."""

    checkout: Path = THIS_CHECKOUT
    name: str = "txraft"
    durable = True
    workloads: ClassVar[frozenset[str]] = frozenset()

    def missing(self) -> str:
        """Nothing can be."""
        return ""

    def start(self, stack: ExitStack, shape: Shape, span: Span, place: Path) -> Turn:
        """See `System.start`."""
        start = self._start_class if shape.workload == "class" else self._start_store
        with code_of(self.checkout):
            return start(stack, shape, span, place)

    def _start_store(self, stack: ExitStack, shape: Shape, span: Span, place: Path) -> Turn:
        words = [shape.workload, shape.outstanding, shape.value_bytes, span.warm_up, span.seconds]
        command = [sys.executable, str(HERE / "txraft_load.py"), *map(str, words), str(place)]
        load = stack.enter_context(started(command, place))
        # It stops its nodes when its input ends.
        stack.callback(load.communicate, timeout=ANSWER_SECONDS)
        return partial(take_turn, place, load)

    def _start_class(self, stack: ExitStack, shape: Shape, span: Span, place: Path) -> Turn:
        words = [shape.outstanding, shape.value_bytes, span.warm_up, span.seconds]
        script = [sys.executable, str(HERE / "durable_node.py"), *map(str, words)]
        files = [str(each.config_path) for each in ProcessCluster(place).nodes.values()]
        nodes = [stack.enter_context(started([*script, each], place)) for each in files]
        return partial(take_turn, place, *nodes)


class Etcd:
    """etcd: three processes with its defaults, loaded by its own Go client."""

    name = "etcd"
    durable = True
    workloads: ClassVar[frozenset[str]] = frozenset("W1 W2 W3n W4p W4c W4l".split())
    _load: Path | None = None

    def missing(self) -> str:
        """Say what is not there."""
        if shutil.which("etcd") is None:
            return "no etcd in PATH: install the package etcd-server"
        self._load, why = built("etcd_load", "golang-etcd-server-dev, or go.etcd.io/etcd 3.4")
        return why

    def start(self, stack: ExitStack, shape: Shape, span: Span, place: Path) -> Turn:
        """See `System.start`."""
        words = ["--endpoint", start_etcd(stack, place), "--clients", str(shape.outstanding)]
        words += ["--connections", str(shape.connections)]
        words += ["--value-bytes", str(shape.value_bytes), *(["--reads"] * shape.reads)]
        words += ["--seconds", str(span.seconds), "--warm-up", str(span.warm_up)]
        load = stack.enter_context(started([str(self._load), *words], place))
        return partial(take_turn, place, load)


def etcd_commands(place: Path) -> tuple[list[list[str]], list[str]]:
    """Return the commands that start three nodes, and their client URLs."""
    ports = free_ports(6)
    clients = [f"http://{HOST}:{port}" for port in ports[:3]]
    peers = [f"http://{HOST}:{port}" for port in ports[3:]]
    cluster = ",".join(f"n{number}={peer}" for number, peer in enumerate(peers))
    commands = []
    for number, (client, peer) in enumerate(zip(clients, peers, strict=True)):
        words = ["etcd", "--name", f"n{number}", "--data-dir", str(place / f"n{number}")]
        words += ["--listen-client-urls", client, "--advertise-client-urls", client]
        words += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        commands.append([*words, "--initial-cluster", cluster, "--log-level", "error"])
    return commands, clients


def start_etcd(stack: ExitStack, place: Path) -> str:
    """Start three nodes that end with `stack`; return the leader's URL."""
    commands, clients = etcd_commands(place)
    for command in commands:
        stack.enter_context(started(command, place))
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        for client in clients:
            request = urllib.request.Request(f"{client}/v3/maintenance/status", b"{}")
            try:
                with urllib.request.urlopen(request, timeout=2) as answer:
                    status = json.load(answer)
            except OSError:
                continue
            if status.get("leader", "0") == status["header"]["member_id"]:
                return client
        time.sleep(0.1)
    raise CannotRun("no leader was elected")


class HashicorpRaft:
    """hashicorp/raft with BoltDB: three processes, loaded from inside the leader's."""

    name = "hashicorp/raft"
    durable = True
    workloads: ClassVar[frozenset[str]] = frozenset("W0 W3i W5".split())
    _node: Path | None = None

    def missing(self) -> str:
        """Say what is not there."""
        packages = "golang-github-hashicorp-raft-dev and -raft-boltdb-dev"
        self._node, why = built("hashicorp_node", packages)
        return why

    def start(self, stack: ExitStack, shape: Shape, span: Span, place: Path) -> Turn:
        """See `System.start`."""
        addresses = ",".join(f"{HOST}:{port}" for port in free_ports(3))
        common = [str(self._node), "--addresses", addresses, "--directory", str(place)]
        # Its `Apply` may block until the leader takes the command: with several places in one
        # goroutine fewer than these would be under way.
        words = ["--loops", str(shape.outstanding), "--window", "1"]
        words += ["--value-bytes", str(shape.value_bytes)]
        words += ["--seconds", str(span.seconds), "--warm-up", str(span.warm_up)]
        for number in (1, 2):
            stack.enter_context(started([*common, "--number", str(number)], place))
        return partial(take_turn, place, stack.enter_context(started([*common, *words], place)))


class Ra:
    """rabbitmq/ra: three Erlang nodes, loaded from inside the leader's."""

    name = "rabbitmq/ra"
    durable = True
    workloads: ClassVar[frozenset[str]] = frozenset("W0 W3i W5".split())

    def missing(self) -> str:
        """Say what is not there."""
        if shutil.which("erl") is None or shutil.which("epmd") is None:
            return "no erl and epmd in PATH: install erlang-base and erlang-crypto"
        check = "halt(case code:ensure_loaded(ra) of {module, _} -> 0; _ -> 1 end)."
        if subprocess.run(["erl", "-noshell", "-eval", check], timeout=30, check=False).returncode:
            return "ERL_LIBS names no directory with ra, aten, gen_batch_server and seshat"
        compiling = ["erlc", "-o", os.environ["SIDE_BY_SIDE"], str(HERE / "ra_load.erl")]
        ended = subprocess.run(compiling, capture_output=True, text=True, timeout=60, check=False)
        return f"ra_load.erl does not compile: {ended.stdout[-200:]}" if ended.returncode else ""

    def start(self, stack: ExitStack, shape: Shape, span: Span, place: Path) -> Turn:
        """See `System.start`."""
        (port,) = free_ports(1)
        own = {"ERL_EPMD_PORT": str(port), "ERL_EPMD_ADDRESS": HOST}
        names = [f"n{number}@{HOST}" for number in range(3)]
        each = max(1, shape.outstanding // shape.clients)
        words = [str(number) for number in (shape.clients, each, shape.value_bytes)]
        words += [f"{span.warm_up:.3f}", f"{span.seconds:.3f}"]
        stack.enter_context(started(["epmd"], place, own))
        for name in names[1:]:
            command = [*self.script(), "follow", name, str(place / name)]
            stack.enter_context(started(command, place, own))
        lead = ["lead", names[0], str(place / names[0]), ",".join(names[1:]), *words]
        load = stack.enter_context(started([*self.script(), *lead], place, own))
        return partial(take_turn, place, load)

    @staticmethod
    def script() -> list[str]:
        """Return the command that runs ra_load.erl, which `missing` has compiled."""
        return ["erl", "-noshell", "-pa", os.environ["SIDE_BY_SIDE"], "-run", "ra_load", "main"]


class PySyncObj:
    """PySyncObj: three processes, loaded from inside the leader's; it never syncs its journal."""

    name = "PySyncObj"
    durable = False
    workloads: ClassVar[frozenset[str]] = frozenset("W0 W3i class".split())

    def missing(self) -> str:
        """Say what is not there."""
        return "" if find_spec("pysyncobj") else "pip install pysyncobj"

    def start(self, stack: ExitStack, shape: Shape, span: Span, place: Path) -> Turn:
        """See `System.start`."""
        ports = ",".join(map(str, free_ports(3)))
        words = [ports, str(place), str(shape.outstanding), str(shape.value_bytes)]
        words += [str(span.warm_up), str(span.seconds)]
        script = [sys.executable, str(HERE / "pysyncobj_node.py")]
        nodes = [
            stack.enter_context(started([*script, str(number), *words], place))
            for number in range(3)
        ]
        return partial(take_turn, place, *nodes)


class Pipe:
    """No Raft, but the limit: bare pipes of Twisted and fdatasync with the same copies."""

    name = "bare pipe"
    durable = True
    workloads: ClassVar[frozenset[str]] = frozenset({"W5"})

    def missing(self) -> str:
        """Nothing can be."""
        return ""

    def start(self, stack: ExitStack, shape: Shape, span: Span, place: Path) -> Turn:
        """See `System.start`."""
        words = [str(shape.value_bytes), str(shape.outstanding), str(span.warm_up)]
        words += [str(span.seconds), str(place)]

        def turn() -> Measurements:
            # It has no state to keep, so each turn has its own processes.
            with started([sys.executable, str(HERE / "pipe.py"), *words], place) as process:
                found = take_turn(place, process)
                process.wait(ANSWER_SECONDS)
                return found

        return turn


def built(program: str, packages: str) -> tuple[Path | None, str]:
    """Compile a Go program of this directory for this run; return it, or why there is none."""
    if shutil.which("go") is None:
        return None, f"no go in PATH: install a Go toolchain, and {packages}"
    target = Path(os.environ["SIDE_BY_SIDE"]) / program
    command = ["go", "build", "-o", str(target), str(HERE / f"{program}.go")]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    if ended.returncode:
        why = ended.stderr.strip().splitlines()[-1][:200]
        return None, f"{program}.go does not compile ({why}): install {packages}"
    return target, ""


OTHERS: tuple[System, ...] = (Etcd(), HashicorpRaft(), Ra(), PySyncObj(), Pipe())
