"""Workload W8s: write performance with and without a large snapshot transfer to a follower."""

from __future__ import annotations

import time

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from raft.errors import Timeout
from raft.tools.bench.clusters import LocalCluster
from raft.tools.bench.plan import Row, Task
from raft.tools.bench.restarts import LONG_SECONDS, other_than_leader, until
from raft.tools.bench.rows import row_of

FILL_BYTES = 4096
MEGABYTE = 1_000_000
MOST_SNAPSHOTS = 20
AGAIN_SECONDS = 0.5
"""The wait between two snapshots. The leader keeps its log for a follower that just stopped."""
# Automatic snapshots are off, because one would distort the measurement. This workload triggers
# snapshots itself, by taking backups.
SETTINGS = {"snapshot_factor": 0, "snapshot_entries": 0, "trailing_bytes": 65536}


async def measure(task: Task) -> list[Row]:
    """Return two rows: without and with a transfer of a snapshot of `plan.megabytes`.

    Raises:
        RaftError: no leader was elected, or the load failed, or no snapshot was installed.
    """
    outstanding, value_bytes = task.workload.points()[0]
    async with LocalCluster(task, settings=SETTINGS) as target:
        task.note(f"W8s: a state of {task.plan.megabytes} MB")
        fill_keys = max(1, task.plan.megabytes * MEGABYTE // FILL_BYTES)
        await target.start_load(
            outstanding, value_bytes, fill=True, fill_bytes=FILL_BYTES, fill_keys=fill_keys
        )
        await deferLater(task.reactor, task.plan.warm_up_seconds)
        follower = other_than_leader(target)
        reached = await target.number(follower, "last_index")
        target.cluster.kill(follower)
        await deferLater(task.reactor, task.plan.warm_up_seconds)
        await _leave_behind(target, reached)
        without = await target.measured(task.plan.seconds)
        task.note("W8s: sending the snapshot under load")
        target.cluster.node(follower).start()
        await until(target, follower, "last_applied", 0)
        installing = Deferred.fromCoroutine(_installed(target, follower, reached))
        during = await target.measured(task.plan.seconds)
        seconds = await installing
        sent_bytes = await target.number(target.leader, "snapshot_sent_bytes")
        await target.stop_load()
    return _rows(target, without, during, sent_bytes, seconds)


async def _installed(target: LocalCluster, follower: str, reached: int) -> float:
    """Return the seconds until the follower has installed a snapshot beyond entry `reached`."""
    begun = time.monotonic()
    await until(target, follower, "snapshot_index", reached + 1)
    return time.monotonic() - begun


async def _leave_behind(target: LocalCluster, reached: int) -> None:
    """Make the leader take snapshots until it has compacted its log beyond entry `reached`."""
    client = target.cluster.client()
    path = target.directory / "backup"
    try:
        # The backups must be taken on the leader, and a write makes the client find it.
        await client.write(["set", "leave behind", 1])
        for _ in range(MOST_SNAPSHOTS):
            await client.backup(str(path), LONG_SECONDS, plain=True)
            path.unlink()
            if await target.number(target.leader, "first_index") > reached + 1:
                return
            await deferLater(target.task.reactor, AGAIN_SECONDS)
    finally:
        await client.close()
    raise Timeout(False, f"the leader has not compacted its log beyond entry {reached}")


def _rows(
    target: LocalCluster, without: Row, during: Row, sent_bytes: int, seconds: float
) -> list[Row]:
    outstanding, value_bytes = target.task.workload.points()[0]
    rows = []
    for run, words in ((without, "without"), (during, "during the transfer")):
        row = row_of(target.task.workload, outstanding, value_bytes, [run], target.nodes)
        rows.append(row | {"text": f"{target.task.workload.text}: {words}", "at": None})
    rows[1]["details"] = {
        "sent_mb": round(sent_bytes / MEGABYTE, 1),
        "installed_after_seconds": round(seconds, 3),
        "mb_per_second": round(sent_bytes / MEGABYTE / seconds, 1),
        "p99_ratio": round(during["p99_ms"] / without["p99_ms"], 2),
        "ops_ratio": round(during["ops_per_second"] / without["ops_per_second"], 3),
    }
    return rows
