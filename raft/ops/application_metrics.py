"""Prometheus metrics of methods, tables, indexes, queues, limits, schedules and passes.

The class's declarations bound the number of series, except for queues, of which the status lists
only some. Passes are summed by their method, because their names often have a date or an id.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

LISTS: Final = {
    ("methods", "method"): (
        ("method_calls_total", "calls", "Calls that this node has run; sum them over the nodes."),
        ("method_refusals_total", "refusals", "The calls that ended with a refusal."),
        ("method_failures_total", "failures", "The calls that failed or were interrupted."),
    ),
    ("tables", "table"): (
        ("table_rows", "rows", "The number of rows."),
        ("table_bytes", "size_bytes", "The table's part of `raft_state_bytes`."),
    ),
    ("indexes", "index"): (
        ("index_entries", "entries", "The number of entries."),
        ("index_bytes", "size_bytes", "The index's part of `raft_state_bytes`."),
        ("index_failed_rows", "failed_rows", "Rows left out, because the function raises."),
        ("index_duplicates", "duplicates", "Entries of a unique index that repeat a value."),
        ("index_broken_references", "broken_references", "Entries that refer to a missing row."),
    ),
    ("queues", "queue"): (
        ("queue_waiting_jobs", "waiting", "Jobs that wait for a worker."),
        ("queue_delayed_jobs", "delayed", "Jobs that wait for their delay or backoff."),
        ("queue_running_jobs", "running", "Jobs that a worker has."),
        ("queue_failed_jobs", "failed", "Jobs without attempts left."),
        ("queue_oldest_seconds", "oldest_seconds", "How long the oldest waiting job has waited."),
    ),
    ("limits", "limit"): (
        ("limit_used", "used", "How much of each limit is used."),
        ("limit_maximum", "limit", "The value of each limit."),
    ),
    ("schedules", "method"): (
        ("schedule_last_timestamp_seconds", "last_at", "The planned date of the last run."),
        ("schedule_next_timestamp_seconds", "next_at", "The planned date of the next run."),
    ),
    ("passes", "method"): (
        ("pass_rows", "total", "The rows that the running passes had at their start."),
        ("pass_done_rows", "done", "The rows for which those passes have taken effect."),
        ("pass_refused_rows", "refused", "The rows that those passes have skipped by a refusal."),
        ("pass_failed_rows", "failed", "The rows that have failed in those passes."),
    ),
}
"""By a list in the status and a label: each metric's name, its key in an entry, and its help."""

DURATIONS: Final = "method_seconds", "How long calls ran on this node, without their replication."


def application_metrics(status: Mapping[str, Any]) -> Iterator[Metric]:
    """Yield the metrics that have a value in `status`."""
    for (source, label), metrics in LISTS.items():
        for name, key, text in metrics:
            values: dict[str, float] = {}
            for each in status.get(source, ()):
                if each[key] is not None:
                    subject = each.get("method", each["name"])
                    values[subject] = values.get(subject, 0) + each[key]
            kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
            family = kind(f"raft_{name}", text, labels=[label])
            for subject, value in values.items():
                family.add_metric([subject], value)
            if values:
                yield family
    if called := [each for each in status.get("methods", ()) if each["calls"]]:
        durations = HistogramMetricFamily(f"raft_{DURATIONS[0]}", DURATIONS[1], labels=["method"])
        for each in called:
            buckets = [(str(at), it) for at, it in (*each["buckets"], ("+Inf", each["calls"]))]
            durations.add_metric([each["name"]], buckets, each["total_seconds"])
        yield durations
