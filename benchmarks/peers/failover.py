"""Kills the leader of each system in turn, and measures the time until the next write succeeds.

    python benchmarks/peers/failover.py [--kills 50] [--directory DIR] [SYSTEM ...]

Each system runs three nodes with its default timeouts. The killed node is restarted before the next
kill. The clients of the other systems retry every few milliseconds, so that their backoff is not
part of the result. README.md says what to install.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

from attrs import frozen
from client_loads import zookeeper_commands, zookeeper_role
from systems import HOST, START_SECONDS, CannotRun, Etcd, Ra, etcd_commands, free_ports, started

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

SETTLE_SECONDS = 0.3
RETRY_SECONDS = 0.005


@frozen
class Cluster:
    """The operations of one system; nodes are numbered from 0.

    Attributes:
        leader: returns the leader if all three nodes are serving, and otherwise None.
        write: writes once through a node that is not the given one, or raises.
    """

    leader: Callable[[], int | None]
    kill: Callable[[int], object]
    restart: Callable[[int], object]
    write: Callable[[int], object]


def cluster_of(
    stack: ExitStack,
    commands: Sequence[Sequence[str]],
    place: Path,
    environment: dict[str, str] | None = None,
) -> Callable[..., Cluster]:
    """Start `commands`; return a `Cluster` that lacks only `leader` and `write`."""
    processes: dict[int, subprocess.Popen[str]] = {}

    def restart(number: int) -> None:
        processes[number] = stack.enter_context(started(commands[number], place, environment))

    for number in range(3):
        restart(number)
    return partial(Cluster, kill=lambda number: processes[number].kill(), restart=restart)


def txraft(stack: ExitStack, place: Path, tls: bool = False) -> Cluster:
    """Start txraft, and a blocking client with its defaults."""
    nodes = ProcessCluster(place, tls=tls)
    stack.callback(nodes.destroy)
    nodes.start_processes()
    credentials = nodes.credentials("admin") if tls else None
    ids = nodes.running
    client = stack.enter_context(
        BlockingClient(nodes.addresses, timeout_seconds=START_SECONDS, tls=credentials)
    )

    def leader() -> int | None:
        applied = {client.status(each)["last_applied"] for each in nodes.addresses}
        return nodes.addresses.index(client.leader()[1]) if len(applied) == 1 else None

    return Cluster(
        leader,
        lambda number: nodes.kill(ids[number]),
        lambda number: nodes.node(ids[number]).start(),
        lambda _: client.write(["set", "k", "v"]),
    )


def etcd(stack: ExitStack, place: Path) -> Cluster:
    """Start etcd, which is written to through its JSON gateway."""
    if why := Etcd().missing():
        raise CannotRun(why)
    commands, urls = etcd_commands(place)

    def post(url: str, body: bytes, seconds: float) -> Any:
        with urllib.request.urlopen(urllib.request.Request(url, body), timeout=seconds) as answer:
            return json.load(answer)

    def leader() -> int | None:
        found = [post(f"{url}/v3/maintenance/status", b"{}", 2) for url in urls]
        (id,) = {each["leader"] for each in found}
        return [each["header"]["member_id"] for each in found].index(id)

    def write(avoided: int) -> None:
        # A proposal that was forwarded to the dead leader is never answered.
        post(f"{urls[avoided - 1]}/v3/kv/put", b'{"key": "aw==", "value": "dg=="}', 0.05)

    return cluster_of(stack, commands, place)(leader=leader, write=write)


def zookeeper(stack: ExitStack, place: Path) -> Cluster:
    """Start ZooKeeper, and a kazoo client for each node."""
    commands, ports = zookeeper_commands(place)
    from kazoo.client import KazooClient

    logging.getLogger("kazoo").setLevel(logging.CRITICAL)
    retry = {"max_tries": -1, "delay": 0.01, "max_delay": 0.01, "max_jitter": 0}
    clients = [KazooClient(f"{HOST}:{port}", connection_retry=retry) for port in ports]
    nodes = cluster_of(stack, commands, place)
    for client in clients:
        client.start(2 * START_SECONDS)
        stack.callback(client.stop)
    clients[0].ensure_path("/k")

    def leader() -> int | None:
        roles = [zookeeper_role(port) for port in ports]
        is_ready = all(roles) and all(client.connected for client in clients)
        return roles.index("leader") if is_ready else None

    return nodes(leader=leader, write=lambda avoided: clients[avoided - 1].set("/k", b"v"))


def ra(stack: ExitStack, place: Path) -> Cluster:
    """Start ra, and a fourth Erlang node as its client."""
    if why := Ra().missing():
        raise CannotRun(why)
    environment = {"ERL_EPMD_PORT": str(free_ports(1)[0]), "ERL_EPMD_ADDRESS": HOST}
    stack.enter_context(started(["epmd"], place, environment))
    names = [f"n{number}@{HOST}" for number in range(3)]
    commands = [[*Ra.script(), "follow", name, str(place / name)] for name in names]
    nodes = cluster_of(stack, commands, place, environment)
    command = [*Ra.script(), "client", f"client@{HOST}", str(place / "client"), ",".join(names)]
    client: Any = stack.enter_context(started(command, place, environment))

    def ask(line: str) -> int:
        print(line, file=client.stdin, flush=True)
        return int(client.stdout.readline())

    return nodes(leader=partial(ask, "leader"), write=lambda avoided: ask(f"write {avoided}"))


SYSTEMS: dict[str, Callable[[ExitStack, Path], Cluster]] = {
    "txraft": txraft,
    "txraft-tls": partial(txraft, tls=True),
    "etcd": etcd,
    "zookeeper": zookeeper,
    "ra": ra,
}


def retried(call: Callable[[], Any], pause_seconds: float, may_be_none: bool = False) -> Any:
    """Repeat `call` until it returns a result."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline - 1:
        with suppress(Exception):
            if (found := call()) is not None or may_be_none:
                return found
        time.sleep(pause_seconds)
    return call()


def outage_ms(cluster: Cluster) -> float:
    """Kill the leader once, and return when the cluster is complete again."""
    leader = retried(cluster.leader, 0.1)
    write = partial(retried, partial(cluster.write, leader), RETRY_SECONDS, may_be_none=True)
    write()
    time.sleep(SETTLE_SECONDS)
    began = time.monotonic()
    cluster.kill(leader)
    write()
    taken = time.monotonic() - began
    cluster.restart(leader)
    retried(cluster.leader, 0.1)
    return 1000 * taken


def main() -> None:
    """Start the clusters, measure and print one JSON object for each system."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("systems", nargs="*", help="some of " + " ".join(SYSTEMS))
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--directory", help="where logs go; a temporary one by default")
    given = parser.parse_args()
    if unknown := set(given.systems) - set(SYSTEMS):
        parser.error(f"no system {', '.join(sorted(unknown))}; there are {', '.join(SYSTEMS)}")
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=given.directory)))
        os.environ["SIDE_BY_SIDE"] = str(root)
        clusters = {}
        for name in given.systems or SYSTEMS:
            (root / name).mkdir()
            try:
                clusters[name] = SYSTEMS[name](stack, root / name)
            except CannotRun as error:
                print(f"without {name}: {error}", file=sys.stderr)
        rounds = [[outage_ms(each) for each in clusters.values()] for _ in range(given.kills)]
        for name, outages in zip(clusters, zip(*rounds, strict=True), strict=True):
            median, longest = round(statistics.median(outages)), round(max(outages))
            print(json.dumps({"system": name, "median_ms": median, "longest_ms": longest}))


if __name__ == "__main__":
    main()
