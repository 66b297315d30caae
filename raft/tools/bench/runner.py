"""Runs a workload: the closed loops W0 to W6 here, and the others through their own modules."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

from twisted.internet.task import deferLater

from raft.tools.bench import failover, growth, installs, overload, restarts
from raft.tools.bench.clusters import cluster_for
from raft.tools.bench.loaded import Loaded
from raft.tools.bench.plan import Row, Task
from raft.tools.bench.rows import row_of

MEASURES: Mapping[str, Callable[[Task], Awaitable[list[Row]]]] = {
    "failover": failover.measure,
    "restart": restarts.restart,
    "behind": restarts.behind,
    "install": installs.measure,
    "growth": growth.measure,
    "overload": overload.measure,
}
"""The function for each value of `Workload.measure`. Any other value means a closed loop."""


async def measured(task: Task) -> list[Row]:
    """Measure one workload, and return its rows.

    Raises:
        RaftError: no leader was elected, or the load failed.
    """
    return await MEASURES.get(task.workload.measure, _closed_loop)(task)


async def _closed_loop(task: Task) -> list[Row]:
    """Measure each concurrency and value size of a workload on one cluster; return a row for each.

    Raises:
        RaftError: no leader was elected, or the load failed.
    """
    async with cluster_for(task) as target:
        return [await _point(target, *point) for point in task.workload.points()]


async def _point(target: Loaded, outstanding: int, value_bytes: int) -> Row:
    task = target.task
    what = f"{task.workload.name}, {outstanding} outstanding, {value_bytes} bytes"
    task.note(f"{what}: warming up")
    await target.start_load(outstanding, value_bytes)
    await deferLater(task.reactor, task.plan.warm_up_seconds)
    runs = []
    for number in range(task.plan.runs):
        task.note(f"{what}: run {number + 1} of {task.plan.runs}")
        runs.append(await target.measured(task.plan.seconds))
    await target.stop_load()
    return row_of(task.workload, outstanding, value_bytes, runs, target.nodes)
