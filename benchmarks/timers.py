"""The timers of a `Durable` class: `python benchmarks/timers.py [PART...]`.

start    The nodes' CPU time for commands that start a timer with a random name, with a million
         pending and with none. Both clusters run at once and take turns; the ratio is the median
         of the rounds.
due      100,000 timers fall due together, while a client writes one command after the other.
late     The time from a timer's due moment until a client has heard of its effect.

Each cluster has three real nodes with the default settings.
"""

from __future__ import annotations

import argparse
import os
import random
import runpy
import statistics
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from raft import RaftError
from raft.blocking import BlockingClient
from raft.errors import NotAppended
from raft.objects import BlockingProxy
from raft.testing.processes import ProcessCluster

ROUNDS, STARTS = 15, 3000
PENDING, DUE, LATE = 1_000_000, 100_000, 100
NODES, BATCH, HOUR, DAY = 3, 1000, 3600, 86_400

CODE = """
from attrs import Factory, define, frozen
from raft.objects import Durable, Table, command

@frozen
class Guest:
    name: str
    age: int

@define
class App(Durable):
    rows: Table[str, int] = Factory(Table)
    guests: Table[int, Guest] = Factory(Table)

    @command
    def put(self, key: str, value: int) -> None:
        self.rows[key] = value

    @command
    def later(self, key: str, seconds: float) -> None:
        self.start_timer(key, seconds, self.put, key, 0)

    @command
    def scatter(self, first: int, end: int) -> None:
        for _ in range(first, end):
            key, seconds = self.context.uuid().hex, self.context.random.uniform(3600, 86_400)
            self.start_timer(key, seconds, self.put, key, 0)

    @command
    def plan(self, first: int, end: int, due: float) -> None:
        for number in range(first, end):
            self.start_timer(str(number), due - self.context.time, self.expire, number)

    @command
    def expire(self, number: int) -> None:
        self.enqueue("mail", self.guests.pop(number).name)

    @command
    def fill(self, first: int, end: int) -> None:
        self.guests.update((each, Guest(f"Guest {each}", 36)) for each in range(first, end))
"""


def write_code(directory):
    Path(directory, "app.py").write_text(CODE)
    return runpy.run_path(os.path.join(directory, "app.py"))["App"]


@contextmanager
def running(directory):
    settings = {"machine_path": directory}
    cluster = ProcessCluster(
        tempfile.mkdtemp(dir=directory), NODES, machine="app:App", settings=settings
    )
    try:
        cluster.start_processes()
        patient = {"timeout_seconds": 300, "connect_timeout_seconds": 300}
        with BlockingClient(cluster.addresses, **patient) as client:
            client.write(["put", {"key": "", "value": 0}])
            yield cluster, client
    finally:
        cluster.destroy()


def of_nodes(cluster, client, key):
    return [client.status(each)[key] for each in cluster.addresses]


def catch_up(cluster, client):
    index = client.leader_status()["commit_index"]
    while all(node.running for node in cluster.nodes.values()):
        # A node that is still starting refuses connections.
        with suppress(NotAppended):
            if min(of_nodes(cluster, client, "last_applied")) >= index:
                return
        time.sleep(0.02)
    raise SystemExit("a node has ended")


def write_all(client, commands):
    for outcome in client.write_many(commands):
        if isinstance(outcome, RaftError):
            raise outcome


def in_batches(client, verb, count, **more):
    for first in range(0, count, BATCH):
        client.write([verb, {"first": first, "end": min(first + BATCH, count), **more}])


def spread(ratios):
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def cost_of(cluster, client, commands):
    """Apply commands on all nodes; return their CPU time."""
    catch_up(cluster, client)
    cpu = sum(of_nodes(cluster, client, "cpu_seconds"))
    write_all(client, commands)
    catch_up(cluster, client)
    return max(sum(of_nodes(cluster, client, "cpu_seconds")) - cpu, 1e-6)


def start(directory):
    rng = random.Random(0)

    def turn(side, least_seconds):
        keys = [rng.randbytes(16).hex() for _ in range(STARTS)]
        starts = [
            ["later", {"key": key, "seconds": rng.uniform(least_seconds, DAY)}] for key in keys
        ]
        cpu = cost_of(*side, starts)
        write_all(side[1], (["$cancel-timer", key] for key in keys))
        return 1e6 * cpu / NODES / STARTS

    write_code(directory)
    with running(directory) as empty, running(directory) as full:
        in_batches(full[1], "scatter", PENDING)
        for name, least_seconds in (("equal", DAY), ("random", HOUR)):
            pairs = [(turn(empty, least_seconds), turn(full, least_seconds)) for _ in range(ROUNDS)]
            none, many = (statistics.median(each) for each in zip(*pairs, strict=True))
            ratios = spread([other / one for one, other in pairs])
            print(f"starting a timer, {name} durations: {none:.0f} us on each node,", end=" ")
            print(f"and {many:.0f} us with {PENDING:,} pending; ratio {ratios}")


@contextmanager
def watching_writes(cluster, client):
    """Write during the block; print the elections, the longest write and the nodes' memory."""
    waits, is_over = [], threading.Event()

    def write():
        with BlockingClient(cluster.addresses, timeout_seconds=300) as own:
            while not is_over.is_set():
                began = time.perf_counter()
                own.write(["put", {"key": "", "value": len(waits)}])
                waits.append(time.perf_counter() - began)

    cpu = sum(of_nodes(cluster, client, "cpu_seconds"))
    term, before = (max(of_nodes(cluster, client, key)) for key in ("term", "resident_bytes"))
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            while not (waits or writing.done()):
                time.sleep(0.01)
            yield
        finally:
            is_over.set()
        writing.result()
    elections = max(of_nodes(cluster, client, "term")) - term
    print(f"  {elections} elections; {len(waits):,} writes meanwhile,", end=" ")
    print(f"median {1000 * statistics.median(waits):.0f} ms, longest {1000 * max(waits):,.0f} ms")
    print(
        "  CPU time of a node: "
        f"{(sum(of_nodes(cluster, client, 'cpu_seconds')) - cpu) / NODES:.1f} s"
    )
    keys = "most_resident_bytes", "resident_bytes"
    most, after = (max(of_nodes(cluster, client, key)) >> 20 for key in keys)
    print(f"  memory of a node: {before >> 20} MiB before, at most {most}, and {after} after")


def due(directory):
    write_code(directory)
    with running(directory) as (cluster, client):
        began = time.perf_counter()
        in_batches(client, "fill", DUE)
        # Starting a timer takes several times as long as storing a row.
        seconds = 2 + 16 * (time.perf_counter() - began)
        moment = client.leader_status()["cluster_time"] + seconds
        began = time.perf_counter() + seconds
        in_batches(client, "plan", DUE, due=moment)
        time.sleep(max(0, began - time.perf_counter() - 0.2))
        with watching_writes(cluster, client):
            while client.read(["queue", "mail"])["ready"] < DUE:
                time.sleep(0.1)
            print(f"{DUE:,} timers, each with a job: {time.perf_counter() - began:.1f} s")


def late(directory):
    rng, delays = random.Random(0), []
    remote = type("Remote", (BlockingProxy, write_code(directory)), {})
    with running(directory) as (_, client):
        app = remote(client)
        for number in range(LATE):
            # A few are due after the node has become idle.
            seconds = rng.uniform(1, 4) if number % 10 == 9 else rng.uniform(0, 0.3)
            change, began = app.next_change(), time.perf_counter()
            app.later(str(number), seconds)
            while ("rows", str(number)) not in (change.keys or ()):
                change = app.next_change(change)
            delays.append(1000 * (time.perf_counter() - began - seconds))
    print(f"{LATE} timers were late by {min(delays):.0f} to {max(delays):.0f} ms,", end=" ")
    print(f"median {statistics.median(delays):.0f} ms")


PARTS = {each.__name__: each for each in (start, due, late)}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART")
    for name in parser.parse_args().parts or PARTS:
        with tempfile.TemporaryDirectory() as directory:
            PARTS[name](directory)
        print(f"  load average {os.getloadavg()[0]:.1f}", flush=True)


if __name__ == "__main__":
    main()
