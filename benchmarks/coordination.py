"""Locks, watches, singletons, snapshots and writes of the coordination machine.

    python benchmarks/coordination.py locks|watches|singleton|snapshot|set

Three node processes on loopback, with logs in TMPDIR. A ratio is the median of rounds in one run.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from statistics import median
from typing import Any

from twisted.application.internet import TimerService
from twisted.internet import task
from twisted.internet.defer import Deferred, ensureDeferred, gatherResults
from twisted.internet.threads import deferToThread

from raft import RaftClient
from raft.coordination import Coordination, CoordinationMachine, SingletonService
from raft.replica.machine import CommandContext
from raft.testing.processes import ProcessCluster

MACHINES = ("kv", "coordination")
LOCKS = 100
WATCHERS = 10_000
LEASE_SECONDS = 5
now = time.monotonic


async def locks(cluster: ProcessCluster, client: RaftClient) -> None:
    door = Coordination(client)

    async def locked() -> None:
        async with door.lock("l"):
            pass

    async def timed(work: Any) -> float:
        times = []
        for _ in range(LOCKS):
            begun = now()
            await work()
            times.append(now() - begun)
        return median(times)

    rounds = [
        (await timed(lambda: client.write(["set", "k", 1])), await timed(locked)) for _ in range(15)
    ]
    write, lock = (median(each) * 1000 for each in zip(*rounds, strict=True))
    ratio = median(lock / write for write, lock in rounds)
    print(f"write {write:.3f} ms, lock and release {lock:.3f} ms: {ratio:.2f} writes")


def program(*words: str) -> Any:
    return subprocess.Popen([sys.executable, "-u", __file__, *words], stdout=subprocess.PIPE)


async def told(process: Any) -> float:
    return float(await deferToThread(process.stdout.readline))


async def watching(reactor: Any, address: str, after: str) -> None:
    """Print the time whenever all watches have seen one more change."""
    door, seen = Coordination(RaftClient(address)), 0

    async def watch() -> None:
        nonlocal seen
        async for _ in door.watch("watched", after=int(after)):
            seen += 1
            if seen % WATCHERS == 0:
                print(now())

    await gatherResults([ensureDeferred(watch()) for _ in range(WATCHERS)])


async def rate(client: RaftClient, seconds: float) -> float:
    begun, count = now(), 0
    while now() < begun + seconds:
        await gatherResults([client.write(["set", f"load/{n}", 1], 30) for n in range(500)])
        count += 500
    return count / (now() - begun)


async def watches(cluster: ProcessCluster, client: RaftClient) -> None:
    """All watches wait at the leader. Each asks again every ten seconds, so a round has ten."""
    delays, shares = [], []
    await rate(client, 5)
    alone = await rate(client, 6)
    for _ in range(5):
        revision = await client.write(["set", "watched", 0])
        watchers = program("watching", (await client.leader())[1], str(revision - 1))
        try:
            await told(watchers)
            await task.deferLater(client.reactor, 2)
            watched = await rate(client, 10)
            for _ in range(3):
                await task.deferLater(client.reactor, 2)
                begun = now()
                await client.write(["set", "watched", 1])
                delays.append(await told(watchers) - begun)
        finally:
            watchers.kill()
        await task.deferLater(client.reactor, 0.5)
        await client.write(["delete", "watched"])
        await task.deferLater(client.reactor, 0.5)
        before, alone = alone, await rate(client, 6)
        shares.append(2 * watched / (before + alone))
    print(
        f"a change reaches {WATCHERS} watches in {median(delays):.2f} s, at most {max(delays):.2f}"
    )
    print(
        f"writes keep {median(shares):.0%} of {alone:.0f} a second", [round(x, 2) for x in shares]
    )


async def standing(reactor: Any, *addresses: str) -> None:
    door, child = Coordination(RaftClient(addresses)), TimerService(3600, lambda: print(now()))
    SingletonService(child, door, "s", LEASE_SECONDS).startService()
    await Deferred()


async def singleton(cluster: ProcessCluster, client: RaftClient) -> None:
    """Kill the active program and the leader together."""
    programs, gaps = [program("standing", *cluster.addresses)], []
    try:
        await told(programs[0])
        for number in range(7):
            programs.append(program("standing", *cluster.addresses))
            await task.deferLater(client.reactor, 2 + number / 7)
            leader, begun = await cluster.wait_for_leader(), now()
            programs.pop(0).kill()
            cluster.kill(leader)
            gaps.append(await told(programs[0]) - begun)
            await cluster.restart(leader)
    finally:
        for each in programs:
            each.kill()
    print(
        f"lease {LEASE_SECONDS} s: up elsewhere after {median(gaps):.2f} s, at most {max(gaps):.2f}"
    )


def snapshot() -> None:
    """Time each step of a snapshot of a million keys, with writes between the steps."""
    machine, context = CoordinationMachine(), CommandContext(b"")

    def write(count: int) -> None:
        for _ in range(count):
            context.index += 1
            machine.apply(["set", f"key/{context.index % 1_000_000}", bytes(100)], context)

    write(1_000_000)
    for _ in range(5):
        begun = time.thread_time()
        chunks, steps = machine.snapshot(), []
        for _ in chunks:
            steps.append(time.thread_time() - begun)
            write(10)
            begun = time.thread_time()
        steps.append(time.thread_time() - begun)
        print(f"{len(steps)} steps, the longest {max(steps) * 1000:.1f} ms of processor time")


async def set_cost(client: RaftClient) -> float:
    """Return the microseconds of the leader's processor time for each of 60,000 writes."""
    before = await client.leader_status()
    for first in range(0, 60_000, 1000):
        commands = (["set", f"key/{n % 10_000}", "v" * 64] for n in range(first, first + 1000))
        await gatherResults([client.write(command, 30) for command in commands])
    after = await client.status(before["id"])
    return (after["cpu_seconds"] - before["cpu_seconds"]) / 60_000 * 1e6


async def sets(reactor: Any) -> None:
    """Let a cluster of each machine take turns. The first rounds fill the history."""
    with tempfile.TemporaryDirectory() as directory:
        clusters = [ProcessCluster(f"{directory}/{name}", machine=name) for name in MACHINES]
        try:
            for cluster in clusters:
                await cluster.start()
            clients = [cluster.client() for cluster in clusters]
            rounds = [[await set_cost(client) for client in clients] for _ in range(23)][2:]
        finally:
            for cluster in clusters:
                cluster.destroy()
    kv, coordination = map(median, zip(*rounds, strict=True))
    ratio = median(coordination / kv for kv, coordination in rounds)
    print(f"a set costs the leader {coordination:.1f} µs, and {kv:.1f} in kv: {ratio:.2f} times")


async def with_cluster(reactor: Any, measure: Any) -> None:
    with tempfile.TemporaryDirectory() as directory:
        cluster = ProcessCluster(directory, machine="coordination")
        try:
            await cluster.start()
            await measure(cluster, cluster.client())
        finally:
            cluster.destroy()


def main() -> None:
    match sys.argv[1:]:
        case ["snapshot"]:
            snapshot()
        case ["set"]:
            task.react(sets)
        case ["locks" | "watches" | "singleton" as name]:
            task.react(with_cluster, [globals()[name]])
        case ["watching" | "standing" as name, *words]:
            task.react(globals()[name], words)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
