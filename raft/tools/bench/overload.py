"""Workload W10: open-loop load at 0.5, 1, 2 and 4 times the sustainable throughput."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

from twisted.internet.task import deferLater

from raft.tools.bench.clusters import cluster_for
from raft.tools.bench.loaded import Loaded
from raft.tools.bench.plan import Row, Task
from raft.tools.bench.rows import mebibytes, row_of

FACTORS = (0.5, 1.0, 2.0, 4.0)
TIMEOUT_SECONDS = 3.0
"""The timeout of each operation, which is the client's default."""


async def measure(task: Task) -> list[Row]:
    """Measure the sustainable throughput, then offer multiples of it; return a row for each.

    Raises:
        RaftError: no leader was elected, or the load failed.
    """
    outstanding, value_bytes = task.workload.points()[0]
    async with cluster_for(task) as target:
        task.note(f"{task.workload.name}: measuring the sustainable throughput")
        await target.start_load(outstanding, value_bytes)
        runs = await _runs(target)
        await target.stop_load()
        first = row_of(task.workload, outstanding, value_bytes, runs, target.nodes)
        first |= {"text": f"{task.workload.text}: sustained", "at": None}
        sustainable = first["ops_per_second"]
        rows = [first]
        for factor in FACTORS:
            task.note(f"{task.workload.name}: {factor:g} x {sustainable:,.0f}/s offered")
            rows.append(await _offered(target, factor, sustainable, value_bytes))
    peak = max(row["ops_per_second"] for row in rows)
    for row in rows:
        row["details"]["share_of_peak"] = round(row["ops_per_second"] / peak, 3)
    return rows


async def _runs(target: Loaded) -> list[Row]:
    plan = target.task.plan
    await deferLater(target.task.reactor, plan.warm_up_seconds)
    return [await target.measured(plan.seconds) for _ in range(plan.runs)]


async def _offered(target: Loaded, factor: float, sustainable: float, value_bytes: int) -> Row:
    task = target.task
    await target.start_load(
        1, value_bytes, per_second=factor * sustainable, timeout_seconds=TIMEOUT_SECONDS
    )
    runs = await _runs(target)
    await target.stop_load()
    most_open = max(sum(int(each["most_open"]) for each in run["load"]) for run in runs)
    row = row_of(task.workload, most_open, value_bytes, runs, target.nodes)
    stalls = [
        float(str(status["stall_longest_seconds"]))
        for status in (await target.statuses()).values()
        if status is not None
    ]
    return row | {
        "text": f"{task.workload.text}: {factor:g} x",
        "axis": "times the sustainable rate",
        "at": factor,
        "details": {
            "offered_per_second": _rate(runs, "offered"),
            "refused_per_second": _rate(runs, "refused"),
            "refused_p50_ms": _most(runs, "refused_p50_ms"),
            "refused_p99_ms": _most(runs, "refused_p99_ms"),
            "resident_mib": mebibytes(row["resident_bytes"]),
            "stall_longest_seconds": max(stalls, default=0.0),
        },
    }


def _rate(runs: Sequence[Row], key: str) -> float:
    """Return the median over `runs` of the rate of `key`, summed over all load generators."""
    # The run's own duration would include the exchange with the generators, which count no longer.
    rates: list[float] = [sum(each[key] / each["seconds"] for each in run["load"]) for run in runs]
    return round(statistics.median(rates), 1)


def _most(runs: Sequence[Row], key: str) -> float:
    """Return the median over `runs` of the highest value of `key` among the load generators."""
    worst: list[float] = [max(each[key] for each in run["load"]) for run in runs]
    return round(statistics.median(worst), 4)
