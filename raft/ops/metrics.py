"""A node's status in numbers, as Prometheus reads it.

Nothing is counted twice: what the node counts anyway is read when somebody asks, in the
reactor, from one `status()`. The registry is the door's own, because several nodes may live
in one process.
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
    ("snapshot_index", "snapshot_index", "The index that the newest snapshot reaches."),
    ("snapshot_bytes", "snapshot_bytes", "The size of the newest snapshot, about."),
    ("snapshot_running", "snapshot_running", "1 while a snapshot is being taken."),
    ("snapshots_sending", "snapshots_sending", "How many peers are being sent a snapshot."),
    ("log_bytes", "log_bytes", "The size of the log behind the newest compaction."),
    ("oldest_log_age_seconds", "oldest_log_age_seconds", "The age of the log's oldest entry."),
    ("configuration_index", "configuration_index", "The index of the configuration in force."),
    ("machine_version", "machine_version", "The version of the machine in force."),
    ("uptime_seconds", "uptime_seconds", "How long the node has run."),
    ("uncommitted_bytes", "uncommitted_bytes", "The size of entries not yet committed."),
    ("cache_bytes", "cache_bytes", "The size of records kept in memory."),
    ("state_bytes", "state_bytes", "The size of the state, as its quota counts it."),
    ("quota_bytes", "quota_bytes", "The quota of the state."),
    ("memory_limit_bytes", "memory_limit_bytes", "The memory that the process may have."),
    ("timers", "timer_count", "How many timers a Coordinated class has."),
    ("failing_timers", "failing_timer_count", "How many of them have failed or are paused."),
    ("sessions", "session_count", "How many sessions of clients there are."),
    ("client_connections", "client_count", "How many clients are connected."),
    ("stall_longest_seconds", "stall_longest_seconds", "The longest time it stood still."),
    ("slow_call_longest_seconds", "slow_call_longest_seconds", "The longest slow call."),
    ("slow_save_longest_seconds", "slow_save_longest_seconds", "The longest slow save, at least."),
    ("silence_longest_seconds", "silence_longest_seconds", "The longest silence of a member."),
    ("slow_answer_longest_seconds", "slow_answer_longest_seconds", "The longest way to a member."),
    ("compared_index", "compared_index", "Up to here a majority has the same digest."),
    ("disputed_index", "disputed_index", "Where digests differ without a majority; else 0."),
    ("storage_full", "storage_full", "1 while the disk has no room for new entries."),
    ("queued_write_bytes", "queued_write_bytes", "Commands that wait to be appended."),
    ("queued_read_bytes", "queued_read_bytes", "Queries that wait for their answers."),
    ("voters", "voters", "How many members vote."),
    ("voters_up", "voters_up", "How many of them are up."),
    ("voters_needed", "voters_needed", "How many of them are a majority."),
)
COUNTERS = (
    ("elections", "election_count", "Times that this node stood for election."),
    ("entries", "entry_count", "Entries that were given to the log."),
    ("saves", "save_count", "Saves that were given to the log; each holds many entries."),
    ("syncs", "sync_count", "Syncs of the log's files to the disk."),
    ("snapshots", "snapshot_count", "Snapshots that were taken here."),
    ("snapshot_sent_bytes", "snapshot_sent_bytes", "Bytes of snapshots sent to other nodes."),
    ("snapshots_failed", "snapshot_failed_count", "Snapshots that could not be taken."),
    ("sessions_evicted", "session_evicted_count", "Sessions that made room for others."),
    ("sessions_expired", "session_expired_count", "Sessions that were not used for too long."),
    ("sessions_refused", "session_refused_count", "Sessions that could not be opened."),
    ("copies_joined", "copies_joined_count", "Boxes of a session that joined an earlier copy."),
    ("stalls", "stall_count", "Times that the process stood still for half a timeout."),
    ("slow_calls", "slow_call_count", "Calls into the state machine that took half a timeout."),
    ("slow_saves", "slow_save_count", "Looks at a save that took half an election timeout."),
    ("silences", "silence_count", "Looks at a connected member that did not answer its leader."),
    ("slow_answers", "slow_answer_count", "Answers of members after half an election timeout."),
    ("proposals_refused", "refused_count", "Commands refused before they reached the log."),
    ("bad_records", "bad_record_count", "Messages of peers whose records were damaged."),
    ("malformed", "malformed_count", "Connections closed for bytes that were no message."),
    ("stalled", "stalled_count", "Connections closed because nothing moved for too long."),
    ("connections_refused", "connection_refused_count", "Connections that were not let in."),
    ("log_lines_left_out", "log_left_out_count", "Log lines that others caused too often."),
)
"""What is told of each: its name here, its name in `status()`, its line of help."""

HISTOGRAMS = {
    "commit_seconds": "On a leader, from appending a batch of writes to its results.",
    "disk_sync_seconds": "Writing and syncing what waits for the disk.",
    "batch_entries": "The entries in one save.",
    "reactor_delay_seconds": "For each second, how late the node's timers came.",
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
    ("leader_changes_total", "", "How often another leader became known.", itemgetter("changes")),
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
        "1 for the member that leads.",
        lambda status: {each["id"]: each["id"] == status["leader"] for each in status["members"]},
    ),
    (
        "peer_connected",
        "id",
        "1 for each other member that is connected.",
        _by_member("connected", own_too=False),
    ),
    ("match_index", "id", "On a leader, how far each log matches.", _by_member("match_index")),
    ("behind_entries", "id", "Committed entries that it lacks.", _by_member("behind_entries")),
    ("behind_seconds", "id", "The age of the oldest of these.", _by_member("behind_seconds")),
    ("diverged_index", "id", "The first entry known to differ.", itemgetter("diverged")),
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
        "Questions of clients that were answered with an error, by its code.",
        lambda status: (
            dict.fromkeys(("NOT_LEADER", "OVERLOADED", "TIMEOUT"), 0) | status["refusals"]
        ),
    ),
    ("handovers_total", "reason", "Times that it was too slow to lead.", itemgetter("handovers")),
    (
        "last_slow_call_seconds",
        "method",
        "The duration of the last slow call into the state machine.",
        _of_slow_call("seconds"),
    ),
    ("last_slow_call_index", "method", "The log index of that call.", _of_slow_call("index")),
    (
        "tls_expires_seconds",
        "",
        "Until its certificate or authority ends.",
        _of_tls("expires_seconds"),
    ),
    (
        "tls_reload_failed",
        "",
        "1 while it cannot use its new files.",
        lambda status: bool(_of_tls("reload_error")(status)),
    ),
    ("tls_plaintext_connections", "", "Clients without TLS.", _of_tls("plaintext_connections")),
    ("unauthorized_total", "command", "Questions without the role.", _of_tls("unauthorized")),
)
"""Of each: its name, its label, its help, and its value in a status, by label if it has one."""


class Metrics(Collector):
    """The metrics of one node; a process's own (CPU, memory, files) stand beside them.

    Attributes:
        leader_changes: how often another leader than before became known, since `start`.
    """

    def __init__(self, node: ShownNode) -> None:
        """Tell of `node` whenever asked."""
        self.leader_changes = 0
        self._node = node
        self._leader: str | None = None
        self._forget: Callable[[], None] | None = None
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def start(self) -> None:
        """Begin to count what only happens and leaves no trace in `status()`."""
        if self._forget is None:
            self._forget = self._node.observe(self._changed)

    def stop(self) -> None:
        """Count no more."""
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
        """Name nothing in advance: a node that does not run yet has no status to read."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        """Read the node's status, once."""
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
