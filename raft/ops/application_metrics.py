"""The Prometheus metrics that the add-ons declare, which come from lists in the status."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from raft.ops.problems import ADD_ONS

LISTS: Final = {at: it for each in ADD_ONS for at, it in getattr(each, "METRICS", {}).items()}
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
