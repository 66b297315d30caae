"""Where the leader runs: `python benchmarks/preferred_leader.py failovers|flapping [--equal]`.

Two nodes are near each other, and the round trip to the third takes 80 ms. Four writers each count
in a key, which shows a lost or doubled write. With `--equal`, no node has a priority.

`failovers` kills a near leader 20 times, and counts how often the other near node is elected.
`flapping` lets the preferred node run for 20 s and kills it for 5 s, for ten minutes, and counts
the transfers to it.
"""

from __future__ import annotations

import re
import statistics
import sys
import tempfile
import time
from typing import Any

from attrs import Factory, define
from twisted.internet import task
from twisted.internet.defer import Deferred, gatherResults

from raft import RaftClient, RaftError
from raft.tools.chaos.cluster import ChaosCluster, Template
from raft.tools.chaos.mesh import Mesh
from raft.tools.chaos.proxy import Mode

NEAR, FAR = ("node1", "node2"), "node3"
PRIORITIES = {
    "failovers": {"node1": 50, "node2": 50, FAR: 10},
    "flapping": {"node1": 100, "node2": 50, FAR: 10},
}
ONE_WAY_SECONDS = 0.04
FAILOVERS = 20
FLAPPING_SECONDS, UP_SECONDS, DOWN_SECONDS = 600.0, 20.0, 5.0


@define
class Trial:
    reactor: Any
    cluster: ChaosCluster
    client: RaftClient
    writes: int = 0
    failures: list[str] = Factory(list)
    is_over: bool = False

    def sleep(self, seconds: float) -> Deferred[None]:
        return task.deferLater(self.reactor, seconds)

    async def write(self, key: str) -> None:
        count = 0
        while not self.is_over:
            try:
                if not await self.client.write(["cas", key, count or None, count + 1]):
                    self.failures.append(f"{key} is not {count}")
            except RaftError as error:
                self.failures.append(repr(error))
            self.writes += 1
            count += 1
            await self.sleep(0.05)

    async def failovers(self) -> None:
        winners, seconds = [], []
        for _ in range(FAILOVERS):
            leader = await self.cluster.wait_for_leader()
            if leader == FAR:
                leader = await self.client.transfer_leadership(NEAR[0])
            # The nodes exchange their priorities within two checks.
            await self.sleep(2.5)
            begun = time.monotonic()
            self.cluster.kill(leader)
            winners.append(await self.cluster.wait_for_leader(other_than=leader))
            seconds.append(time.monotonic() - begun)
            await self.cluster.restart(leader)
            await self.sleep(1.5)
        near = sum(id in NEAR for id in winners)
        print(f"{near} of {FAILOVERS} elections ended on a near node")
        print(f"from the kill to a known leader: median {statistics.median(seconds):.2f} s")

    async def flapping(self) -> None:
        end, kills = time.monotonic() + FLAPPING_SECONDS, 0
        while time.monotonic() < end:
            await self.sleep(UP_SECONDS)
            self.cluster.kill(NEAR[0])
            kills += 1
            await self.sleep(DOWN_SECONDS)
            self.cluster.node(NEAR[0]).start()
        logs = "".join(node.log for node in self.cluster.nodes.values())
        targets = re.findall(r"is transferring the leadership to (\w+)", logs)
        print(f"{kills} kills of {NEAR[0]}, {len(targets)} transfers: to {' '.join(targets)}")


async def main(reactor: Any) -> None:
    name, mesh = sys.argv[1], Mesh(reactor)
    priorities = dict.fromkeys((*NEAR, FAR), 50) if "--equal" in sys.argv else PRIORITIES[name]
    for link in mesh.around(FAR, NEAR):
        link.become(Mode.OPEN, ONE_WAY_SECONDS)
    with tempfile.TemporaryDirectory() as directory:
        template = Template(settings={})
        cluster = ChaosCluster(
            directory, 3, mesh, template, reactor, priority=priorities.__getitem__
        )
        trial = Trial(reactor, cluster, cluster.client(timeout_seconds=10.0))
        try:
            await cluster.start(60)
            writers = [Deferred.fromCoroutine(trial.write(f"count/{at}")) for at in range(4)]
            await getattr(trial, name)()
            trial.is_over = True
            await gatherResults(writers)
        finally:
            await trial.client.close()
            await cluster.stop()
            await mesh.close()
    print(f"{trial.writes:,} writes, {len(trial.failures)} failed", *trial.failures[:3])


if __name__ == "__main__":
    task.react(main)
