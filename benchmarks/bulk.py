"""`write_many` of the three clients beside workload W1, in turns on one cluster of three nodes.

    python benchmarks/bulk.py [--rounds 5] [--writes 200000]

It prints the median rate of each, the median of its ratios to W1 in the same round, and the CPU
time for a write in the client and in the three nodes together. The logs are in TMPDIR.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import statistics
import tempfile
import time
from collections.abc import Iterator
from itertools import cycle, islice
from typing import Any

from twisted.internet.task import react
from twisted.internet.threads import deferToThread

from raft import RaftClient
from raft.aio import AsyncClient
from raft.blocking import BlockingClient
from raft.ops.process_usage import usage
from raft.testing.processes import ProcessCluster
from raft.tools.bench.generators import ClosedLoop, operations
from raft.tools.bench.worker import through
from raft.tools.bench.workloads import VALUE_BYTES

OUTSTANDING = 1000
TIMEOUT_SECONDS = 10.0
DRAWN = operations("write", VALUE_BYTES, 0)


def commands(count: int) -> Iterator[list[str]]:
    value = DRAWN.value
    return (["set", key, value] for key in islice(cycle(DRAWN.keys), count))


async def w1(addresses: list[str], count: int) -> None:
    client = RaftClient(addresses, timeout_seconds=TIMEOUT_SECONDS)
    load = ClosedLoop(client.reactor, through(client), DRAWN, OUTSTANDING)
    load.start()
    await load.measure(3600, max(1, count - OUTSTANDING))
    await load.stop()
    await client.close()
    if load.failures:
        raise SystemExit(f"writes failed: {load.failures}")


async def awaited(client: Any, count: int) -> None:
    async for outcome in client.write_many(commands(count), TIMEOUT_SECONDS):
        if outcome is not None:
            raise outcome
    await client.close()


def blocking(addresses: list[str], count: int) -> None:
    with BlockingClient(addresses) as client:
        for outcome in client.write_many(commands(count), TIMEOUT_SECONDS):
            if outcome is not None:
                raise outcome


LOADS = {
    "W1": w1,
    "RaftClient": lambda addresses, count: awaited(RaftClient(addresses), count),
    "AsyncClient": lambda addresses, count: deferToThread(
        asyncio.run, awaited(AsyncClient(addresses), count)
    ),
    "BlockingClient": lambda addresses, count: deferToThread(blocking, addresses, count),
}


def nodes_seconds(cluster: ProcessCluster) -> float:
    used = [usage(node.process.pid) for node in cluster.nodes.values()]
    return sum(each.cpu_seconds for each in used if each is not None)


async def measured(cluster: ProcessCluster, name: str, count: int) -> tuple[float, float, float]:
    """Return writes a second, and microseconds of CPU for each in the client and in the nodes."""
    nodes, client, begun = nodes_seconds(cluster), time.process_time(), time.perf_counter()
    await LOADS[name](cluster.addresses, count)
    return (
        count / (time.perf_counter() - begun),
        (time.process_time() - client) * 1e6 / count,
        (nodes_seconds(cluster) - nodes) * 1e6 / count,
    )


async def main(_: object) -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--writes", type=int, default=200_000, help="of each load in a round")
    given = parser.parse_args()
    rounds = []
    with tempfile.TemporaryDirectory() as directory:
        cluster = ProcessCluster(directory)
        try:
            await cluster.start()
            await measured(cluster, "RaftClient", given.writes // 10)
            for _ in range(given.rounds):
                rounds.append({name: await measured(cluster, name, given.writes) for name in LOADS})
        finally:
            await cluster.stop()
    for name in LOADS:
        rate, client, nodes = map(statistics.median, zip(*(r[name] for r in rounds), strict=True))
        ratio = statistics.median(each[name][0] / each["W1"][0] for each in rounds)
        print(
            f"{name:15} {rate:8,.0f} writes/s  {ratio:.2f} times W1  "
            f"CPU: client {client:4.1f} us, nodes {nodes:4.1f} us"
        )
    largest_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    print(f"largest resident size of the clients' process: {largest_kib >> 10} MiB")


if __name__ == "__main__":
    react(main)
