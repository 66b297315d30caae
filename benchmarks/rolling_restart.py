"""What a client notices of a rolling restart: `python benchmarks/rolling_restart.py [ROUNDS]`.

Sixteen writers share one session, each with a counter that shows a lost or doubled write. Each
node gets SIGTERM and is started again, the leader first; the next one follows when it is ready.
"""

from __future__ import annotations

import gc
import signal
import statistics
import sys
import tempfile
import time

from attrs import Factory, define
from twisted.internet import task
from twisted.internet.defer import Deferred, gatherResults

from raft import RaftClient, RaftError
from raft.testing.processes import ProcessCluster

WRITERS = 16


@define
class Roll:
    cluster: ProcessCluster
    client: RaftClient
    writes: int = 0
    failures: list[str] = Factory(list)
    pauses: list[float] = Factory(list)
    """For each restart, the seconds of the slowest write."""
    exits: list[float] = Factory(list)
    slowest: float = 0.0
    is_over: bool = False

    async def write(self, key: str) -> None:
        count = 0
        while not self.is_over:
            begun = time.monotonic()
            try:
                if not await self.client.write(["cas", key, count or None, count + 1]):
                    self.failures.append(f"{key} is not {count}")
            except RaftError as error:
                self.failures.append(repr(error))
            self.slowest = max(self.slowest, time.monotonic() - begun)
            self.writes += 1
            count += 1

    async def restart(self, id: str, observer: RaftClient) -> None:
        node, goal = self.cluster.node(id), self.writes + 200

        async def is_loaded() -> bool:
            return self.writes > goal

        async def has_ended() -> bool:
            return not node.running

        async def is_ready() -> bool:
            # `cluster.status` makes a new client after each failure. Collecting those would pause
            # this process, and so its writers, for longer than a restart does.
            try:
                return (await observer.status(node.address))["unready"] == ""
            except RaftError:
                return False

        await self.cluster.until(is_loaded, 60, "nothing is written")
        self.slowest, begun = 0.0, time.monotonic()
        node.signal(signal.SIGTERM)
        await self.cluster.until(has_ended, 60, f"{id} does not end")
        self.exits.append(time.monotonic() - begun)
        if node.exit_code != -signal.SIGTERM:
            self.failures.append(f"{id} ended with {node.exit_code}")
        node.start()
        await self.cluster.until(is_ready, 60, f"{id} is not ready")
        self.pauses.append(self.slowest)

    async def run(self, rounds: int) -> None:
        writers = [Deferred.fromCoroutine(self.write(f"roll/{at}")) for at in range(WRITERS)]
        observer = self.cluster.client()
        try:
            for _ in range(rounds):
                left = set(self.cluster.nodes)
                while left:
                    leader = await self.cluster.wait_for_leader()
                    id = leader if leader in left else min(left)
                    left.remove(id)
                    await self.restart(id, observer)
        finally:
            self.is_over = True
            await gatherResults(writers)
            await observer.close()


async def main(_: object) -> None:
    with tempfile.TemporaryDirectory() as directory:
        cluster = ProcessCluster(directory)
        roll = Roll(cluster, cluster.client())
        try:
            await cluster.start()
            gc.collect()
            await roll.run(int(sys.argv[1]) if sys.argv[1:] else 5)
        finally:
            await roll.client.close()
            await cluster.stop()
    print(f"{len(roll.pauses)} restarts, {roll.writes:,} writes, {len(roll.failures)} failed")
    for name, values in (("slowest write", roll.pauses), ("SIGTERM to exit", roll.exits)):
        each = " ".join(f"{1000 * value:.0f}" for value in values)
        print(f"{name}, ms: median {1000 * statistics.median(values):.0f} of {each}")


if __name__ == "__main__":
    task.react(main)
