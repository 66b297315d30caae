"""What TLS and encryption cost, and what strangers can do; each in turns with the plain case.

    python -m benchmarks.security calls | crowd | failover | rush | unread | WORKLOAD [OPTION...]

A workload is one of `raft bench`, with its options. Every node is started here, on the loopback.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median

from twisted.internet import reactor, task
from twisted.internet.defer import DeferredList
from twisted.internet.threads import deferToThread

from raft.codec import PLAIN
from raft.tap import allow_open_files
from raft.testing.processes import ProcessCluster
from raft.transport.client.dialling import dial
from raft.transport.tls.client_side import client_tls
from tests.security.crowd import Crowd
from tests.security.secured import SecuredNodes

ROUNDS, WRITES = 5, 500
SET = ["set", "key", "v" * 64]


@asynccontextmanager
async def running(tls=True):
    with tempfile.TemporaryDirectory() as directory:
        cluster = ProcessCluster(directory, tls=tls)
        client = cluster.client(timeout_seconds=20)
        try:
            leader = await cluster.start()
            await client.write(SET)
            yield cluster, cluster.node(leader), client
        finally:
            await client.close()
            await cluster.stop()


async def calls():
    """Count the calls of a lone write in the reactor's thread: three nodes and the client."""
    for tls in (False, True) * 2:
        with tempfile.TemporaryDirectory() as directory:
            nodes, counted = SecuredNodes(Path(directory)), Counter()
            await nodes.found(**({} if tls else {"tls": None}))
            client = nodes.client("writer/x" if tls else None)
            for number in range(2 * WRITES):
                if number == WRITES:
                    sys.setprofile(lambda _, event, __, to=counted: to.update([event]))
                await client.write(SET)
            sys.setprofile(None)
            print(f"{tls=}: {counted['call'] / WRITES:.0f} calls of Python functions, ", end="")
            print(f"{counted['c_call'] / WRITES:.0f} of C functions")
            await nodes.stop()


async def slowest_write(client, seconds):
    slowest, end = 0.0, time.monotonic() + seconds
    while (begun := time.monotonic()) < end:
        await client.write(SET)
        slowest = max(slowest, time.monotonic() - begun)
    return round(slowest * 1000)


async def crowd():
    """Send the leader 1,000 ClientHellos while a client writes."""
    async with running() as (_, leader, client):
        for above in (0, 1000) * ROUNDS:
            quiet = await slowest_write(client, 1)
            with Crowd() as strangers:
                arrived = deferToThread(strangers.arrive, [leader.place.port + above], 1000)
                slowest = await slowest_write(client, 1.5)
                sent, term = await arrived, (await client.status())["term"]
            print(f"port +{above}: {sent} sent; slowest write {slowest} ms, {quiet=} ms; {term=}")
            await task.deferLater(reactor, 0.3)


async def failover():
    """Kill the leader with and without 3,000 strangers at all ports."""
    found = {0: [], 3000: []}
    async with running() as (cluster, _, client):
        ports = [node.place.port + above for node in cluster.nodes.values() for above in (0, 1000)]
        for count in (*found,) * 2 * ROUNDS:
            leader = await cluster.wait_for_leader()
            with Crowd() as strangers:
                await deferToThread(strangers.arrive, ports, count)
                cluster.kill(leader)
                found[count].append(await slowest_write(client, 0.001))
            print(f"{count} strangers: {found[count][-1]} ms")
            await cluster.restart(leader)
            await cluster.wait_until_equal()
    for count, times in found.items():
        print(f"{count} strangers: next write after {median(times)} ms, of {sorted(times)}")


async def rush():
    """Let 1,000 good clients connect at one moment, and write once."""
    allow_open_files()
    for tls in (False, True) * 2:
        async with running(tls) as (cluster, _, client):
            # This one process makes all handshakes, and needs more than a second for them.
            patient = {"timeout_seconds": 60, "connect_timeout_seconds": 10}
            clients = [cluster.client(**patient) for _ in range(1000)]
            begun = time.monotonic()
            ends = await DeferredList([each.write(SET) for each in clients], consumeErrors=True)
            seconds, term = time.monotonic() - begun, (await client.status())["term"]
            print(f"{tls=}: {sum(ok for ok, _ in ends)} written after {seconds:.1f} s; {term=}")
            await DeferredList([each.close() for each in clients])


async def unread():
    """Ask for 3,000 answers of 200 KB, and read none."""
    for tls in (False, True):
        async with running(tls) as (cluster, leader, client):
            await client.write(["set", "key", os.urandom(200_000)])
            before = (await client.status(leader.id))["resident_bytes"]
            files = cluster.credentials("reader") if tls else None
            connection = await dial(reactor, leader.address, tls=client_tls(files))
            connection.transport.pauseProducing()
            for _ in range(3000):
                connection.read_batch([PLAIN.encode(["get", "key"])], 3000).addErrback(id)
            await task.deferLater(reactor, 2)
            most = (await client.status(leader.id))["most_resident_bytes"]
            print(f"{tls=}: the node grew by {(most - before) >> 20} MiB")


def workload(arguments):
    command = [sys.executable, "-c", "from raft.cli.main import main; main()", "bench", "--json"]
    rows = {"": [], "--tls": [], "--encrypt": []}
    for flag in (*rows,) * 3:
        given = [
            *command,
            "--runs",
            "1",
            "--seconds",
            "1.5",
            "--warm-up",
            "0.5",
            *arguments,
            *flag.split(),
        ]
        lines = subprocess.run(given, capture_output=True, check=True).stdout.splitlines()
        rows[flag].append(json.loads(lines[-1]))
    for flag, found in rows.items():
        for key in ("ops_per_second", "p50_ms"):
            ratios = [row[key] / plain[key] for row, plain in zip(found, rows[""], strict=True)]
            print(
                f"{flag or 'plain':10} {key} {median(row[key] for row in found):.6g}: "
                f"{median(ratios):.2f} of plain, from {min(ratios):.2f} to {max(ratios):.2f}"
            )


def main():
    measures = {each.__name__: each for each in (calls, crowd, failover, rush, unread)}
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    if sys.argv[1] in measures:
        task.react(lambda _: measures[sys.argv[1]]())
    workload(sys.argv[1:])


if __name__ == "__main__":
    main()
