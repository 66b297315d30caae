"""Computation of the result rows from the counters that are read before and after each run."""

from __future__ import annotations

import statistics
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Final

from raft.errors import InvariantViolated
from raft.ops.process_usage import Usage
from raft.tools.bench.plan import Row
from raft.tools.bench.workloads import Workload

MILLION = 1_000_000
MIB = 1 << 20

Counts = Mapping[str, tuple[int, ...]]
"""The counters of each node that answered: (fsyncs, entries, saves, term)."""

COUNTED = ("sync_count", "entry_count", "save_count", "term")
LATENCIES = ("p50_ms", "p99_ms", "p999_ms", "max_ms")

KEYS: Final[Mapping[str, str]] = {
    "workload": "The workload's name.",
    "text": "What the workload measures.",
    "series": "The curve that this row belongs to in a chart (`--plot`).",
    "axis": "What the horizontal axis of the chart shows.",
    "at": "This row's position on that axis.",
    "outstanding": "Operations in progress at once.",
    "value_bytes": "The size of a value.",
    "ops_per_second": "Operations per second; the median of the runs.",
    "ops_per_second_least": "The lowest throughput of any run.",
    "ops_per_second_most": "The highest throughput of any run.",
    "spread": "(most - least) / median.",
    "bytes_per_second": "Bytes of values per second.",
    "p50_ms": "The median latency; also a median over the runs.",
    "p99_ms": "The 99th percentile of latency. W7 needs 100 kills for it.",
    "p999_ms": "The 99.9th percentile of latency. W7 needs 1,000 kills for it.",
    "max_ms": "The longest latency.",
    "failures": "Failed operations.",
    "elections": "The increase of the term.",
    "syncs": "The fsyncs of all logs, in all runs.",
    "syncs_per_second": "Fsyncs per second and node; the median.",
    "entries_per_sync": "Entries per fsync; the median.",
    "us_per_operation": "CPU time of all processes for one operation, in microseconds.",
    "resident_bytes": "Memory of the largest node.",
    "processes": "By name: `role` (leader, follower or load), `cpu_seconds`, `cores`, "
    "`us_per_operation`, `resident_bytes` and `most_resident_bytes`.",
    "nodes": "By id: `syncs`, `syncs_per_second`, `entries`, `entries_per_sync` and "
    "`entries_per_save` of one run.",
    "details": "Results that are specific to this workload.",
    "runs": "The same results for each run. For W7, the `failover_ms` of each kill.",
    "machine": "The host's processor, cores, memory, system, versions and load average. If the "
    "nodes were started here, also the file system and the duration of an fsync.",
}
"""Each key of a line of `raft bench --json`, with its documentation."""


def row_of(
    workload: Workload, outstanding: int, value_bytes: int, runs: Sequence[Row], nodes: int = 3
) -> Row:
    """Return the result row for one concurrency and value size: the medians of `runs`, and `runs`.

    Raises:
        InvariantViolated: writes were acknowledged, but no majority of `nodes` has fsynced.
    """
    rates = [run["ops_per_second"] for run in runs]
    rate = statistics.median(rates)
    row = blank(workload, outstanding, value_bytes)
    row |= {
        "ops_per_second": round(rate, 1),
        "ops_per_second_least": round(min(rates), 1),
        "ops_per_second_most": round(max(rates), 1),
        "spread": round((max(rates) - min(rates)) / rate, 3) if rate else None,
        "bytes_per_second": round(rate * value_bytes),
    }
    for name in LATENCIES:
        row[name] = round(statistics.median(run[name] for run in runs), 4)
    row["failures"] = sum(sum(run["failures"].values()) for run in runs)
    row["elections"] = sum(run["elections"] for run in runs)
    row |= over_runs(runs)
    if workload.writes:
        require_durable(runs, nodes)
    row["runs"] = list(runs)
    return row


def blank(workload: Workload, outstanding: int | None, value_bytes: int) -> Row:
    """Return a row that has all the common keys, but no results yet.

    `series`, `axis` and `at` give the row's position in a chart.
    """
    by_size = len(workload.value_bytes) > 1
    return {
        "workload": workload.name,
        "text": workload.text,
        "series": workload.name,
        "axis": "bytes of a value" if by_size else "outstanding",
        "at": value_bytes if by_size else outstanding,
        "outstanding": outstanding,
        "value_bytes": value_bytes,
        "ops_per_second": None,
        "ops_per_second_least": None,
        "ops_per_second_most": None,
        "spread": None,
        "bytes_per_second": None,
        **dict.fromkeys(LATENCIES),
        "failures": 0,
        "elections": 0,
        "syncs": None,
        "syncs_per_second": None,
        "entries_per_sync": None,
        "us_per_operation": None,
        "resident_bytes": None,
        "processes": {},
        "nodes": {},
        "details": {},
        "runs": [],
    }


def over_runs(runs: Sequence[Row]) -> Row:
    """Summarize the usage of processes and nodes over `runs`: medians, and maxima for memory.

    Only the processes and nodes of the last run are reported, each over the runs that include it.
    """
    counted = [node for run in runs for node in run["nodes"].values()]
    processes: dict[str, Row] = {
        name: {"role": last["role"]}
        | {key: median(_each(runs, "processes", name, key)) for key in SPENT}
        | {key: max(_each(runs, "processes", name, key), default=None) for key in HELD}
        for name, last in runs[-1]["processes"].items()
    }
    return {
        "syncs": sum(node["syncs"] for node in counted) if counted else None,
        "syncs_per_second": median([node["syncs_per_second"] for node in counted]),
        "entries_per_sync": median([node["entries_per_sync"] for node in counted]),
        "us_per_operation": median([_cost(run) for run in runs]),
        "resident_bytes": most_resident(processes),
        "processes": processes,
        "nodes": {
            id: {key: median(_each(runs, "nodes", id, key)) for key in last}
            for id, last in runs[-1]["nodes"].items()
        },
    }


SPENT = ("cpu_seconds", "cores", "us_per_operation")
HELD = ("resident_bytes", "most_resident_bytes")


def _each(runs: Sequence[Row], part: str, name: str, key: str) -> list[float]:
    found = [run[part].get(name, {}).get(key) for run in runs]
    return [each for each in found if each is not None]


def median(found: Sequence[float | None]) -> float | None:
    """Return the median to three decimals, or None if `found` is empty or contains None."""
    known = [each for each in found if each is not None]
    return round(statistics.median(known), 3) if known and len(known) == len(found) else None


def used(
    before: Mapping[str, Usage],
    after: Mapping[str, Usage],
    seconds: float,
    roles: Mapping[str, str],
    rate: float,
) -> dict[str, Row]:
    """Return the usage of each process in `roles` over `seconds`, with None where unknown.

    `rate` is the throughput in operations per second. A process that started during the interval is
    counted from zero.
    """
    found = {}
    for name, role in roles.items():
        now, old = after.get(name), before.get(name)
        cpu_seconds = cores = None
        if now is not None and (old is not None or now.pid):
            is_same = old is not None and old.pid == now.pid and old.cpu_seconds <= now.cpu_seconds
            cpu_seconds = now.cpu_seconds - (old.cpu_seconds if old and is_same else 0.0)
            cores = cpu_seconds / seconds
        found[name] = {
            "role": role,
            "cpu_seconds": None if cpu_seconds is None else round(cpu_seconds, 3),
            "cores": None if cores is None else round(cores, 3),
            "us_per_operation": None if cores is None or not rate else _us(cores, rate),
            "resident_bytes": now.resident_bytes if now else None,
            "most_resident_bytes": (now.most_resident_bytes or None) if now else None,
        }
    return found


def _us(cores: float, rate: float) -> float:
    return round(MILLION * cores / rate, 2)


def _cost(run: Row) -> float | None:
    """Return the CPU time per operation, summed over all processes, in microseconds."""
    each = [process["us_per_operation"] for process in run["processes"].values()]
    return None if None in each or not each else sum(each)


def most_resident(processes: Mapping[str, Row]) -> int | None:
    """Return the resident bytes of the largest node, or None if no node's size is known."""
    nodes = [each["resident_bytes"] for each in processes.values() if each["role"] != "load"]
    return max((each for each in nodes if each is not None), default=None)


def mebibytes(size_bytes: int | None) -> float | None:
    """Return a size in MiB, or None if it is not known."""
    return None if size_bytes is None else round(size_bytes / MIB, 1)


def parts(whole: int, count: int) -> Iterator[int]:
    """Yield `count` nearly equal integers that add up to `whole`, but are each at least 1."""
    for number in range(count):
        yield max(1, whole // count + (number < whole % count))


def most_term(counts: Counts) -> int:
    """Return the newest term that any node knows."""
    return max((each[-1] for each in counts.values()), default=0)


def synced(
    before: Counts, after: Counts, seconds: float, begun: Container[str] = ()
) -> dict[str, Row]:
    """Return each node's fsyncs during `seconds`, and the entries that they covered.

    The nodes in `begun` were started during the interval, and are counted from zero.
    """
    found = {}
    for id, now in after.items():
        if id not in before and id not in begun:
            continue
        old_counts = (0,) * len(now) if id in begun else before[id]
        syncs, entries, saves, _ = (new - old for new, old in zip(now, old_counts, strict=True))
        found[id] = {
            "syncs": syncs,
            "syncs_per_second": round(syncs / seconds, 1),
            "entries": entries,
            "entries_per_sync": round(entries / syncs, 1) if syncs else 0.0,
            "entries_per_save": round(entries / saves, 1) if saves else 0.0,
        }
    return found


def require_durable(runs: Sequence[Row], nodes: int) -> None:
    """Verify that a majority fsynced its log in every run in which writes were acknowledged.

    A node that reported no counters is assumed to have fsynced.

    Raises:
        InvariantViolated: too few nodes fsynced.
    """
    for run in runs:
        durable = [node for node in run["nodes"].values() if node["syncs"] and node["entries"]]
        # Nodes that reported no counters may have fsynced.
        silent = max(0, nodes - len(run["nodes"]))
        if run["ops_per_second"] and len(durable) + silent <= nodes // 2:
            raise InvariantViolated(
                "writes were acknowledged, but no majority has fsynced its log, so the "
                "measurement is invalid"
            )
