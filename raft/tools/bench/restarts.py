"""Workloads W8r and W8b: a restart with a long log, and a follower that catches up."""

from __future__ import annotations

import time

from twisted.internet.task import deferLater

from raft.errors import Timeout
from raft.tools.bench.clusters import LocalCluster
from raft.tools.bench.plan import Row, Task
from raft.tools.bench.rows import blank, over_runs

LONG_SECONDS = 1800.0
POLL_SECONDS = 0.02
WITHOUT_SNAPSHOTS = {"snapshot_factor": 0, "snapshot_entries": 0}


async def restart(task: Task) -> list[Row]:
    """Measure a follower's restart with `plan.entries` entries to replay.

    The start-up time with an empty log is subtracted before the replay rate is computed.

    Raises:
        RaftError: no leader was elected, or the load failed, or a node did not come back.
    """
    async with LocalCluster(task, settings=WITHOUT_SNAPSHOTS) as target:
        follower = other_than_leader(target)
        empty_seconds, _ = await _started(target, follower)
        written, rate = await _written(target)
        await target.cluster.wait_until_equal(written, LONG_SECONDS)
        task.note(f"{task.workload.name}: a restart with {written:,} entries")
        before = await target.read_counters()
        ready_seconds, answers_seconds = await _started(target, follower)
        used = target.usage_between(before, await target.read_counters(), ready_seconds, 0.0)
        replayed = written / max(1e-3, ready_seconds - empty_seconds)
        details = {
            "entries": written,
            "entries_per_second": round(replayed, 1),
            "ready_seconds": round(ready_seconds, 3),
            "answers_seconds": round(answers_seconds, 3),
            "empty_log_ready_seconds": round(empty_seconds, 3),
            "written_per_second": round(rate, 1),
        }
        return [_row(task, written, replayed, details) | over_runs([used])]


async def behind(task: Task) -> list[Row]:
    """Measure how fast a follower catches up when it is `plan.entries` entries behind.

    Raises:
        RaftError: no leader was elected, or the load failed, or a node did not come back.
    """
    async with LocalCluster(task, settings=WITHOUT_SNAPSHOTS) as target:
        follower, term = other_than_leader(target), await target.number(target.leader, "term")
        target.cluster.kill(follower)
        written, own_rate = await _written(target)
        task.note(f"{task.workload.name}: a follower {written:,} entries behind")
        last = await target.number(target.leader, "last_index")
        before = await target.read_counters()
        target.cluster.node(follower).start()
        await until(target, follower, "last_applied", 0)
        begun, first = time.monotonic(), await target.number(follower, "last_index")
        await until(target, follower, "last_applied", last)
        seconds = max(1e-3, time.monotonic() - begun)
        rate = (last - first) / seconds
        used = target.usage_between(before, await target.read_counters(), seconds, 0.0)
        details = {
            "entries": written,
            "entries_per_second": round(rate, 1),
            "leader_writes_per_second": round(own_rate, 1),
            "share_of_leader": round(rate / own_rate, 3),
        }
        row = _row(task, written, rate, details) | over_runs([used])
        return [row | {"elections": await target.number(target.leader, "term") - term}]


def _row(task: Task, entries: int, rate: float, details: Row) -> Row:
    workload = task.workload
    row = blank(workload, None, workload.value_bytes[0])
    return row | {
        "text": f"{workload.text}: {entries:,} entries",
        "ops_per_second": round(rate, 1),
        "details": details,
    }


def other_than_leader(target: LocalCluster) -> str:
    """Return the id of a follower."""
    return next(id for id in target.cluster.nodes if id != target.leader)


async def _started(target: LocalCluster, id: str) -> tuple[float, float]:
    """Kill and restart a node. Return the seconds until it caught up, and until it answered."""
    last = await target.number(target.leader, "last_index")
    target.cluster.kill(id)
    begun = time.monotonic()
    target.cluster.node(id).start()
    await until(target, id, "last_applied", 0)
    answers_seconds = time.monotonic() - begun
    await until(target, id, "last_applied", last)
    return time.monotonic() - begun, answers_seconds


async def _written(target: LocalCluster) -> tuple[int, float]:
    """Write `plan.entries` entries, and return the leader's last index and the throughput."""
    outstanding, value_bytes = target.task.workload.points()[0]
    entries = target.task.plan.entries
    target.task.note(f"{target.task.workload.name}: writing {entries:,} entries")
    await target.start_load(outstanding, value_bytes)
    run = await target.measured(LONG_SECONDS, entries)
    await target.stop_load()
    return await target.number(target.leader, "last_index"), run["ops_per_second"]


async def until(target: LocalCluster, id: str, key: str, least: int) -> None:
    """Wait until the integer `key` in a node's status is at least `least`.

    Raises:
        Timeout: half an hour has passed, or the node's process has exited.
    """
    deadline = time.monotonic() + LONG_SECONDS
    while await target.number(id, key) < least:
        if time.monotonic() > deadline or not target.cluster.node(id).running:
            raise Timeout(False, f"the status field {key} of {id} did not reach {least}")
        await deferLater(target.task.reactor, POLL_SECONDS)
