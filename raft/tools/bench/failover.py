"""Workload W7: the time from killing the leader until the next write is acknowledged."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from contextlib import suppress

from twisted.internet.task import deferLater

from raft.client import RaftClient
from raft.errors import OutcomeUnknown
from raft.tools.bench.clusters import LocalCluster
from raft.tools.bench.plan import START_SECONDS, Row, Task
from raft.tools.bench.rows import blank, over_runs

WRITE_SECONDS = 30.0
CALM_SECONDS = 0.3


async def measure(task: Task) -> list[Row]:
    """Return one row, whose latencies are the failover times.

    Raises:
        RaftError: no leader was elected.
    """
    gaps: list[float] = []
    async with LocalCluster(task) as target:
        before, begun = await target.read_counters(), time.monotonic()
        client = target.cluster.client(timeout_seconds=WRITE_SECONDS)
        try:
            for number in range(task.plan.kills):
                task.note(f"W7: kill {number + 1} of {task.plan.kills}")
                gaps.append(await _kill(target, client))
        finally:
            await client.close()
        used = target.usage_between(
            before, await target.read_counters(), time.monotonic() - begun, 0.0
        )
    ordered = sorted(1000 * gap for gap in gaps)
    row = blank(task.workload, 1, task.workload.value_bytes[0])
    return [
        {
            **row,
            **over_runs([used]),
            "p50_ms": round(statistics.median(ordered), 1),
            "p99_ms": _rank(ordered, 0.99),
            "p999_ms": _rank(ordered, 0.999),
            "max_ms": round(ordered[-1], 1),
            "elections": task.plan.kills,
            "runs": [{"failover_ms": round(each, 1)} for each in ordered],
        }
    ]


def _rank(ordered: Sequence[float], share: float) -> float | None:
    """Return a percentile, or None if there are too few samples to estimate it."""
    at = int(share * len(ordered))
    return round(ordered[at], 1) if len(ordered) * (1 - share) >= 1 - 1e-9 else None


async def _kill(target: LocalCluster, client: RaftClient) -> float:
    """Kill the leader, and return the seconds until a new write is acknowledged.

    Before it returns, the killed node is restarted and has caught up.
    """
    cluster = target.cluster
    leader = await cluster.wait_for_leader(START_SECONDS)
    await client.write(["set", "before", 1])
    # Let the cluster become idle, so that earlier work does not affect the result.
    await deferLater(target.task.reactor, CALM_SECONDS)
    begun = time.monotonic()
    cluster.kill(leader)
    while True:
        # The first write may be sent before the client notices the failure. If so, retry.
        with suppress(OutcomeUnknown):
            await client.write(["set", "after", 1])
            break
    taken = time.monotonic() - begun
    await cluster.restart(leader, START_SECONDS)
    await cluster.wait_until_equal(timeout_seconds=START_SECONDS)
    return taken
