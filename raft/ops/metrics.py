"""Prometheus metrics of a node.

The metrics keep almost no counters of their own. Each scrape reads them from one `status()` call,
in the reactor thread. Each HTTP server has its own registry, because several nodes may run in one
process.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from operator import itemgetter
from typing import Any

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector

from raft.core.outputs import Change, Role, RoleChanged
from raft.ops.problems import KINDS
from raft.ops.shown import ShownNode
from raft.release import VERSION

CONTENT_TYPE = CONTENT_TYPE_LATEST

GAUGES = (
    ("writes_work", "writes_work", "1 while writes succeed, as far as this node knows."),
    ("reads_work", "reads_work", "1 while linearizable reads succeed."),
    ("term", "term", "The current term."),
    ("commit_index", "commit_index", "The index of the last committed entry."),
    ("last_applied_index", "last_applied", "The index of the last applied entry."),
    ("last_index", "last_index", "The index of the log's last entry."),
    ("first_index", "first_index", "The index of the log's first entry."),
    ("saved_index", "saved_index", "The index of the last entry on this node's disk."),
    (
        "snapshot_index",
        "snapshot_index",
        "The index of the last entry that the newest snapshot covers.",
    ),
    ("snapshot_bytes", "snapshot_bytes", "The approximate size of the newest snapshot."),
    ("snapshot_running", "snapshot_running", "1 while a snapshot is being taken."),
    ("snapshots_sending", "snapshots_sending", "How many peers are being sent a snapshot."),
    ("log_bytes", "log_bytes", "The size of the log since its last compaction."),
    ("oldest_log_age_seconds", "oldest_log_age_seconds", "The age of the log's oldest entry."),
    (
        "configuration_index",
        "configuration_index",
        "The index of the current membership configuration.",
    ),
    ("machine_version", "machine_version", "The active version of the state machine."),
    ("uptime_seconds", "uptime_seconds", "The time since the node started."),
    ("uncommitted_bytes", "uncommitted_bytes", "The size of entries not yet committed."),
    ("cache_bytes", "cache_bytes", "The size of the log entries cached in memory."),
    ("state_bytes", "state_bytes", "The size of the state, as its quota counts it."),
    ("quota_bytes", "quota_bytes", "The quota of the state."),
    ("memory_limit_bytes", "memory_limit_bytes", "The memory limit of the process."),
    ("timers", "timer_count", "The number of timers of a Coordinated class."),
    ("failing_timers", "failing_timer_count", "The number of timers that are failing or paused."),
    ("sessions", "session_count", "The number of open client sessions."),
    ("client_connections", "client_count", "The number of connected clients."),
    ("stall_longest_seconds", "stall_longest_seconds", "The longest stall of the process."),
    (
        "slow_call_longest_seconds",
        "slow_call_longest_seconds",
        "The duration of the longest slow call into the state machine.",
    ),
    (
        "slow_save_longest_seconds",
        "slow_save_longest_seconds",
        "The longest time that a log write was found pending.",
    ),
    (
        "silence_longest_seconds",
        "silence_longest_seconds",
        "The longest time that a connected member did not answer the leader.",
    ),
    (
        "slow_answer_longest_seconds",
        "slow_answer_longest_seconds",
        "The longest round trip to a member that answered slowly.",
    ),
    (
        "compared_index",
        "compared_index",
        "The last index at which a majority was found to have the same digest.",
    ),
    (
        "disputed_index",
        "disputed_index",
        "The index at which digests differ and no majority agrees; otherwise 0.",
    ),
    ("storage_full", "storage_full", "1 while the disk has no space for new entries."),
    (
        "queued_write_bytes",
        "queued_write_bytes",
        "The size of the commands waiting to be appended to the log.",
    ),
    ("queued_read_bytes", "queued_read_bytes", "The size of the queries waiting to be answered."),
    ("voters", "voters", "The number of voters."),
    ("voters_up", "voters_up", "The number of voters that are up."),
    ("voters_needed", "voters_needed", "The number of voters that form a quorum."),
)
COUNTERS = (
    ("elections", "election_count", "Elections that this node started."),
    ("entries", "entry_count", "Entries written to the log."),
    ("saves", "save_count", "Writes to the log, each of which may hold many entries."),
    ("syncs", "sync_count", "Fsyncs of the log's files."),
    ("snapshots", "snapshot_count", "Snapshots that this node took."),
    ("snapshot_sent_bytes", "snapshot_sent_bytes", "Bytes of snapshots sent to other nodes."),
    ("snapshots_failed", "snapshot_failed_count", "Snapshots that could not be taken."),
    (
        "sessions_evicted",
        "session_evicted_count",
        "Sessions evicted because the session limit was reached.",
    ),
    ("sessions_expired", "session_expired_count", "Sessions that expired because they were idle."),
    ("sessions_refused", "session_refused_count", "Sessions that could not be opened."),
    (
        "copies_joined",
        "copies_joined_count",
        "Resent session requests that were answered together with the original.",
    ),
    (
        "stalls",
        "stall_count",
        "Times that the process stalled for half an election timeout or more.",
    ),
    (
        "slow_calls",
        "slow_call_count",
        "Calls into the state machine that took more than half an election timeout.",
    ),
    (
        "slow_saves",
        "slow_save_count",
        "Times that a log write was found pending for half an election timeout.",
    ),
    ("silences", "silence_count", "Times that the leader found a connected member not answering."),
    (
        "slow_answers",
        "slow_answer_count",
        "Responses of members that took half an election timeout or more.",
    ),
    ("proposals_refused", "refused_count", "Commands refused before they reached the log."),
    ("bad_records", "bad_record_count", "Messages from peers that contained damaged entries."),
    ("malformed", "malformed_count", "Connections closed because they sent a malformed message."),
    ("stalled", "stalled_count", "Connections closed because they made no progress for too long."),
    ("connections_refused", "connection_refused_count", "Incoming connections that were refused."),
    (
        "log_lines_left_out",
        "log_left_out_count",
        "Log lines suppressed because peers or clients triggered them too often.",
    ),
)
"""For each metric: its name, its key in `status()`, and its help text."""

HISTOGRAMS = {
    "commit_seconds": (
        "On a leader, the time from appending a batch of writes to having its results."
    ),
    "disk_sync_seconds": "The time to write and fsync pending log entries.",
    "batch_entries": "The number of entries in one write to the log.",
    "reactor_delay_seconds": "How late the reactor ran the node's timers, sampled once per second.",
}

Reading = Callable[[Mapping[str, Any]], Any]


def _by_member(key: str, own_too: bool = True) -> Reading:
    return lambda status: {
        each["id"]: each.get(key)
        for each in status["members"]
        if own_too or each["id"] != status["id"]
    }


def _of_tls(key: str) -> Reading:
    return lambda status: (status["tls"] or {})[key]


def _of_slow_call(key: str) -> Reading:
    return lambda status: {call["method"]: call[key]} if (call := status["slow_call"]) else {}


DERIVED: tuple[tuple[str, str, str, Reading], ...] = (
    (
        "failed",
        "",
        "1 once the node has failed and stopped serving.",
        lambda status: bool(status["failure"]),
    ),
    (
        "ready",
        "",
        "1 while `/health/ready` answers 200.",
        lambda status: status.get("unready") == "",
    ),
    ("build_info", "version", "1 for the node's release.", lambda _: {VERSION: 1}),
    (
        "leader_changes_total",
        "",
        "Times that this node learned of a new leader.",
        itemgetter("changes"),
    ),
    (
        "role",
        "role",
        "1 for the node's role.",
        lambda status: {each.value: each.value == status["role"] for each in Role},
    ),
    (
        "leader_known",
        "",
        "1 while the node knows a leader.",
        lambda status: bool(status.get("leader")),
    ),
    (
        "leader",
        "id",
        "1 for the member that is the leader.",
        lambda status: {each["id"]: each["id"] == status["leader"] for each in status["members"]},
    ),
    (
        "peer_connected",
        "id",
        "1 for each other member that is connected.",
        _by_member("connected", own_too=False),
    ),
    (
        "match_index",
        "id",
        "On a leader, the highest index known to be replicated on each member.",
        _by_member("match_index"),
    ),
    (
        "behind_entries",
        "id",
        "The number of committed entries that each member lacks.",
        _by_member("behind_entries"),
    ),
    (
        "behind_seconds",
        "id",
        "The age of the oldest committed entry that each member lacks.",
        _by_member("behind_seconds"),
    ),
    (
        "diverged_index",
        "id",
        "The first index at which a member's state is known to have diverged.",
        itemgetter("diverged"),
    ),
    (
        "problems",
        "kind",
        "How many problems of each kind the node sees.",
        lambda status: (
            dict.fromkeys(KINDS, 0) | Counter(each["kind"] for each in status["problems"])
        ),
    ),
    (
        "refusals_total",
        "reason",
        "Client requests that were answered with an error, by error code.",
        lambda status: (
            dict.fromkeys(("NOT_LEADER", "OVERLOADED", "TIMEOUT"), 0) | status["refusals"]
        ),
    ),
    (
        "handovers_total",
        "reason",
        "Times that this node gave up the leadership because it was slow or faulty.",
        itemgetter("handovers"),
    ),
    (
        "last_slow_call_seconds",
        "method",
        "The duration of the last slow call into the state machine.",
        _of_slow_call("seconds"),
    ),
    (
        "last_slow_call_index",
        "method",
        "The log index of the last slow call into the state machine.",
        _of_slow_call("index"),
    ),
    (
        "tls_expires_seconds",
        "",
        "The time until the node's certificate or its CA expires.",
        _of_tls("expires_seconds"),
    ),
    (
        "tls_reload_failed",
        "",
        "1 while the node's changed TLS files cannot be loaded.",
        lambda status: bool(_of_tls("reload_error")(status)),
    ),
    (
        "tls_plaintext_connections",
        "",
        "The number of clients connected without TLS.",
        _of_tls("plaintext_connections"),
    ),
    (
        "unauthorized_total",
        "command",
        "Requests refused because the caller lacked the required role.",
        _of_tls("unauthorized"),
    ),
)
"""For each metric: its name, its label, its help text, and the function that reads its value.

The function takes a status. For a metric with a label, it returns the values by label.
"""


class Metrics(Collector):
    """The Prometheus collector of one node, exported together with the process's own metrics.

    Attributes:
        leader_changes: how often the node has learned of a different leader since `start`.
    """

    def __init__(self, node: ShownNode) -> None:
        """Collect the metrics of `node` on each scrape."""
        self.leader_changes = 0
        self._node = node
        self._leader: str | None = None
        self._forget: Callable[[], None] | None = None
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def start(self) -> None:
        """Start counting leader changes, which `status()` does not record."""
        if self._forget is None:
            self._forget = self._node.observe(self._changed)

    def stop(self) -> None:
        """Stop counting leader changes."""
        if self._forget is not None:
            self._forget()
            self._forget = None

    def page(self) -> bytes:
        """Return all metrics in Prometheus's text format."""
        return generate_latest(self._registry)

    def _changed(self, change: Change) -> None:
        if isinstance(change, RoleChanged) and change.leader not in (None, self._leader):
            self._leader = change.leader
            self.leader_changes += 1

    def describe(self) -> Iterator[Metric]:
        """Describe no metrics in advance, because a node that has not started has no status."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics from a single reading of the node's status."""
        status: dict[str, Any] = {**self._node.status(), "changes": self.leader_changes}
        for kind, table in ((GaugeMetricFamily, GAUGES), (CounterMetricFamily, COUNTERS)):
            for name, key, text in table:
                if status.get(key) is not None:
                    yield kind(f"raft_{name}", text, value=float(status[key]))
        yield from _derived(status)
        for name, found in self._node.histograms.items():
            bounds = [*(str(float(bound)) for bound in found.bounds), "+Inf"]
            buckets = list(zip(bounds, [*found.counts, found.count], strict=True))
            yield HistogramMetricFamily(f"raft_{name}", HISTOGRAMS[name], buckets, found.total)


def _derived(status: Mapping[str, Any]) -> Iterator[Metric]:
    for name, label, text, read in DERIVED:
        try:
            found = read(status)
        except KeyError:
            # The node has stopped, or has no TLS.
            continue
        kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        family = kind(f"raft_{name}", text, labels=[label] if label else [])
        for key, value in found.items() if label else [("", found)]:
            if value is not None:
                family.add_metric([key] if label else [], float(value))
        yield family
