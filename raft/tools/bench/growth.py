"""Workload W9: throughput, latency, memory and disk use by log length and cluster size.

Each power of ten of entries is measured as one interval, so the cost of taking and deleting
snapshots is included in the interval in which it occurs.
"""

from __future__ import annotations

from pathlib import Path

from raft.tools.bench.clusters import LocalCluster
from raft.tools.bench.plan import Row, Task
from raft.tools.bench.rows import mebibytes, row_of

FIRST_DECADE = 3
SPAN_SECONDS = 3600.0
"""The time limit for one power of ten. The next interval starts wherever this one stopped."""


async def measure(task: Task) -> list[Row]:
    """Measure writes as the log grows; return a row for each cluster size and power of ten.

    Raises:
        RaftError: no leader was elected, or the load failed.
    """
    rows = []
    for size in task.plan.sizes:
        async with LocalCluster(task, size, name=f"cluster{size}") as target:
            rows += await _grown(target)
    return rows


async def _grown(target: LocalCluster) -> list[Row]:
    task = target.task
    outstanding, value_bytes = task.workload.points()[0]
    await target.start_load(outstanding, value_bytes)
    rows = []
    for decade in range(FIRST_DECADE, task.plan.growth + 1):
        task.note(f"W9: {target.nodes} nodes, up to 10^{decade} entries")
        entries = 10**decade
        left = max(outstanding, entries - await target.number(target.leader, "last_index"))
        run = await target.measured(SPAN_SECONDS, left)
        row = row_of(task.workload, outstanding, value_bytes, [run], target.nodes)
        rows.append(
            row
            | {
                "text": f"{target.nodes} nodes, up to 10^{decade} entries",
                "series": f"W9, {target.nodes} nodes",
                "axis": "entries written",
                "at": entries,
                "details": await _sizes(target, row),
            }
        )
    await target.stop_load()
    return rows


async def _sizes(target: LocalCluster, row: Row) -> Row:
    """Return the largest memory and disk use of any node, and the extent of the leader's log."""
    disk_bytes = max(disk_usage(node.data_directory) for node in target.cluster.nodes.values())
    status = await target.cluster.status(target.leader) or {}
    return {
        "servers": target.nodes,
        "resident_mib": mebibytes(row["resident_bytes"]),
        "disk_mib": mebibytes(disk_bytes),
        **{key: status.get(key) for key in ("first_index", "last_index", "snapshot_count")},
    }


def disk_usage(directory: Path) -> int:
    """Return the bytes that files below `directory` take, preallocated ones included."""
    size_bytes = 0
    for path in directory.rglob("*"):
        try:
            size_bytes += path.stat().st_blocks * 512
        except FileNotFoundError:
            # The node deleted an old segment during the scan.
            continue
    return size_bytes
