"""Kills a node after many writes, and measures the time from its start to its first read.

    python benchmarks/peers/restart.py [--writes 800000] [--starts 9] [--directory DIR]
    python benchmarks/peers/restart.py --writes 0 --against CHECKOUT

Each system is one node with its defaults, which gets the same writes of 64 bytes to 1,000 keys. The
read is linearizable, and must return the last write. The systems take turns, and only one runs at a
time. Each start gets a fresh copy of the killed node's directory, because a start may write a
snapshot that shortens the next one. With `--writes 0`, it gets none. README.md says what to
install.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import os
import resource
import shutil
import socket
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import checkouts
from attrs import frozen
from systems import HOST, CannotRun, free_ports, started

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

KEYS = 1000
BATCH = 100
"""The puts in one transaction of etcd, whose JSON gateway is too slow for single ones."""
START_SECONDS = 120.0
RETRY_SECONDS = 0.005


@frozen
class Node:
    """The operations of one system.

    Attributes:
        running: starts the node, and kills it at the end of the block.
        port: the client port.
        fill: makes that many writes.
        read: returns the value of a key, or None.
    """

    running: Callable[[], AbstractContextManager[object]]
    port: int
    data_directory: Path
    fill: Callable[[int], object]
    read: Callable[[str], object]


def written(number: int) -> tuple[str, str]:
    """Return the key and the value of a write."""
    return f"key{number % KEYS}", f"{number:064}"


def txraft(place: Path, checkout: Path) -> Node:
    """Return a node of `checkout` with the key-value store."""
    (node,) = ProcessCluster(place, 1).nodes.values()

    @contextmanager
    def running() -> Iterator[None]:
        with checkouts.code_of(checkout):
            node.start()
        try:
            yield
        finally:
            node.destroy()

    def fill(count: int) -> None:
        with BlockingClient([node.address], timeout_seconds=START_SECONDS) as client:
            for _ in client.write_many(["set", *written(each)] for each in range(count)):
                pass

    def read(key: str) -> object:
        with BlockingClient([node.address], timeout_seconds=START_SECONDS) as client:
            return client.read(["get", key])

    return Node(running, int(node.address.rpartition(":")[2]), node.data_directory, fill, read)


def etcd(place: Path) -> Node:
    """Return a node of etcd, which is called through its JSON gateway."""
    if shutil.which("etcd") is None:
        raise CannotRun("no etcd in PATH: install the package etcd-server")
    place.mkdir()
    port, peer_port = free_ports(2)
    url, peer = f"http://{HOST}:{port}", f"http://{HOST}:{peer_port}"
    command = ["etcd", "--name", "n", "--data-dir", str(place / "data"), "--log-level", "error"]
    command += ["--listen-client-urls", url, "--advertise-client-urls", url]
    command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
    command += ["--initial-cluster", f"n={peer}"]

    def connect() -> closing[http.client.HTTPConnection]:
        return closing(http.client.HTTPConnection(HOST, port, timeout=START_SECONDS))

    def fill(count: int) -> None:
        with connect() as connection:
            for first in range(0, count, BATCH):
                pairs = map(written, range(first, min(count, first + BATCH)))
                puts = [{"requestPut": encoded(key=key, value=value)} for key, value in pairs]
                post(connection, "txn", {"success": puts})

    def read(key: str) -> object:
        with connect() as connection:
            found = post(connection, "range", encoded(key=key)).get("kvs")
        return base64.b64decode(found[0]["value"]).decode() if found else None

    return Node(lambda: started(command, place), port, place / "data", fill, read)


def encoded(**fields: str) -> dict[str, str]:
    """Return the fields in the form of etcd's JSON gateway."""
    return {name: base64.b64encode(text.encode()).decode() for name, text in fields.items()}


def post(connection: http.client.HTTPConnection, method: str, body: object) -> Any:
    """Call a method of etcd's key-value API."""
    connection.request("POST", f"/v3/kv/{method}", json.dumps(body).encode())
    answer = connection.getresponse()
    content = answer.read()
    if answer.status != 200:
        raise ConnectionError(content)
    return json.loads(content)


def first_read(node: Node, key: str) -> object:
    """Read `key` as soon as the node listens, so that no client's backoff is part of the result."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError):
            socket.create_connection((HOST, node.port)).close()
            return node.read(key)
        time.sleep(RETRY_SECONDS)
    raise CannotRun(f"no read within {START_SECONDS:.0f} s")


def killed_copy(node: Node) -> Path:
    """Return the place of the copy of the directory, as the kill after the writes has left it."""
    return node.data_directory.with_name("killed")


def start_once(node: Node, writes: int) -> tuple[float, float]:
    """Start and kill the node; return the seconds until its first read, and its CPU time."""
    key, value = written(writes - 1) if writes else ("key", None)
    shutil.rmtree(node.data_directory)
    for record in node.data_directory.parent.glob("*.bootstrapped"):
        record.unlink()
    if writes:
        shutil.copytree(killed_copy(node), node.data_directory)
        # Otherwise the start's first fsync would wait for the copy.
        os.sync()
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
    with node.running():
        found = first_read(node, key)
        seconds = time.monotonic() - began
    if found != value:
        raise CannotRun(f"the first read returned {found!r} instead of {value!r}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return seconds, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> None:
    """Fill both nodes, measure, and print one JSON object for each kind of time."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--writes", type=int, default=800_000)
    parser.add_argument("--starts", type=int, default=9)
    parser.add_argument("--directory", help="where logs go; a temporary one by default")
    checkouts.add_option(parser)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=given.directory) as root:
        ours, other = txraft(Path(root, "ours"), checkouts.THIS_CHECKOUT), Path(root, "theirs")
        nodes = ours, (txraft(other, given.against) if given.against else etcd(other))
        for node in nodes:
            with node.running():
                first_read(node, "key")
                node.fill(given.writes)
            shutil.copytree(node.data_directory, killed_copy(node))
        turns = [[start_once(node, given.writes) for node in nodes] for _ in range(given.starts)]
    for column, name in enumerate(("seconds", "cpu_seconds")):
        pairs = [(own[column], theirs[column]) for own, theirs in turns]
        columns = *zip(*pairs, strict=True), [own / theirs for own, theirs in pairs]
        medians = (round(statistics.median(each), 2) for each in columns)
        print(json.dumps({name: dict(zip(("ours", "theirs", "ratio"), medians, strict=True))}))


if __name__ == "__main__":
    try:
        main()
    except CannotRun as error:
        raise SystemExit(str(error)) from None
