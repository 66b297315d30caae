"""What `observe_commands` costs under W1, and how long after a commit a follower reports it.

    python -m benchmarks.observers

Two clusters of three nodes run side by side, and get the load in alternating turns. Each node of
one has an observer. The delay is the time between the calls of `applied` on the leader, which
follows the commit at once, and on each follower. All processes read the same monotonic clock.
"""

from __future__ import annotations

import json
import random
import tempfile
import time
from pathlib import Path
from statistics import median

from twisted.application.service import Application
from twisted.internet.task import deferLater, react

from raft.runtime.twisted_internals import drop_log_prefixes
from raft.tap import NodeProcess, use_monotonic_time
from raft.tools.bench.clusters import LocalCluster
from raft.tools.bench.plan import Plan, Task
from raft.tools.bench.workloads import chosen

ROUNDS, SECONDS, WRITES = 9, 1.5, 200
TAC = "from benchmarks.observers import application_of\napplication = application_of({!r}, {!r})\n"


def application_of(config_path, kind):
    """Return a node without an observer, with a trivial one, or with one that notes the time."""
    from twisted.internet import reactor

    use_monotonic_time(reactor)
    drop_log_prefixes()
    process, application = NodeProcess(config_path), Application("observers")
    process.setServiceParent(application)
    heard = {}

    def note(index, command, result):
        heard[command[1]] = time.monotonic()
        if command[1] == "end":
            Path(config_path).with_suffix(".json").write_text(json.dumps(heard))

    if kind != "none":
        applied = note if kind == "timed" else lambda index, command, result: None
        process.node.observe_commands(applied, lambda index, query: None)
    return application


def cluster_of(task, kind):
    made = LocalCluster(task, name=kind)
    for node in made.cluster.nodes.values():
        tac = node.config_path.with_suffix(".tac")
        tac.write_text(TAC.format(str(node.config_path), kind))
        node.arguments = ["-y", str(tac)]
    return made


async def rate_of(cluster):
    await cluster.find_leader()
    await cluster.start_load(1000, 64)
    await deferLater(cluster.task.reactor, SECONDS / 3)
    row = await cluster.measured(SECONDS)
    await cluster.stop_load()
    return row["ops_per_second"]


async def cost(task):
    async with cluster_of(task, "none") as plain, cluster_of(task, "trivial") as observed:
        pairs = [(await rate_of(plain), await rate_of(observed)) for _ in range(ROUNDS)]
    ratios = [observed / plain for plain, observed in pairs]
    print(
        f"W1: {median(pair[0] for pair in pairs):,.0f}/s without an observer; with one "
        f"{median(ratios):.2f} of that, from {min(ratios):.2f} to {max(ratios):.2f}"
    )


async def delays(task):
    async with cluster_of(task, "timed") as timed:
        client = timed.cluster.client()
        for number in range(WRITES):
            await client.write(["set", f"single {number}", 1])
            await deferLater(task.reactor, random.uniform(0.1, 0.2))
        for number in range(WRITES * 10):
            await client.write(["set", f"continuous {number}", 1])
        await client.write(["set", "end", 1])
        await client.close()
        await timed.cluster.wait_until_equal()
        heard = {
            id: json.loads(node.config_path.with_suffix(".json").read_text())
            for id, node in timed.cluster.nodes.items()
        }
    leader = heard.pop(timed.leader)
    for kind in ("single", "continuous"):
        keys = [key for key in leader if key.startswith(kind)]
        found = sorted(1000 * (each[key] - leader[key]) for each in heard.values() for key in keys)
        print(
            f"{kind} writes reach a follower's observer {median(found):.1f} ms after the commit; "
            f"p99 {found[len(found) * 99 // 100]:.1f} ms"
        )


async def main(reactor):
    with tempfile.TemporaryDirectory() as directory:
        (workload,) = chosen(["W1"], [1000], [64])
        task = Task(reactor, Path(directory), workload, Plan(), lambda _: None)
        await cost(task)
        await delays(task)


if __name__ == "__main__":
    react(main)
