"""A node's status as plain values, for the command line, the HTTP server and programs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from attrs import frozen
from msgspec.structs import asdict

from raft.core import founding
from raft.core.configuration import Configuration
from raft.core.founding import is_barred
from raft.core.outputs import Role
from raft.core.roles import Leader
from raft.errors import Diverged
from raft.formats.records import RecoveryNote
from raft.internal_interfaces import ITimerMachine
from raft.node.context import NodeContext
from raft.node.frontend.forwarding import Forwarder
from raft.node.frontend.session_entries import SessionEntries
from raft.node.health.log_repair import LogRepair
from raft.node.health.measurements import Load
from raft.node.health.self_check import SelfCheck
from raft.node.health.slow_calls import SlowCalls
from raft.node.health.slowness import SlownessWatch
from raft.node.integrity.divergence import DivergenceWatch
from raft.node.members.bootstrap import BootstrapWatch
from raft.node.members.known_members import KnownMembers
from raft.node.turn.ticks import Ticks
from raft.node.turn.turn import Turn
from raft.node.upgrades.machine_versions import MachineVersions
from raft.ops.problems import GONE, problems
from raft.release import VERSION
from raft.replica import Replica
from raft.replica.skips import SWITCH
from raft.transport.peer.network import PeerNetwork
from raft.transport.server.listener import ClientListener

KEYS: Final[Mapping[str, str]] = {
    "id": "This node's id.",
    "role": "leader, follower, candidate, pre-candidate, stopped or diverged.",
    "version": "The release of txraft.",
    "cluster": "The cluster's name in this node's configuration file.",
    "unready": "Why the node is not ready to serve clients, or empty.",
    "writes_work": "Whether writes succeed, as far as this node knows from the leader.",
    "reads_work": "Whether linearizable reads succeed.",
    "outage": "Why writes fail, or null: `cause`, and `kind` (no-leader, held, expired, "
    "client-port, members, migration or slow).",
    "problems": (
        "The current problems, the worst first: `kind`, `node`, `level`, `title`, `effect`, and "
        "`remedy`, a list of steps with `say` and `run`."
    ),
    "voters": (
        "The number of voters. During a membership change, that of the set which tolerates fewer "
        "failures."
    ),
    "voters_up": "How many of them are up.",
    "voters_needed": "How many of them form a majority.",
    "load": (
        "The leader's load in the last second: `writes_per_second`, `write_p50_seconds`, "
        "`write_p99_seconds`, `sync_p99_seconds`, `uncommitted_bytes`; each is null if it is not "
        "known."
    ),
    "election_count": "How often this node stood for election.",
    "handovers": (
        "How often this node gave up leadership, by reason: `slow-disk`, `slow-reactor`, "
        "`hung-disk`."
    ),
    "handover_reason": "Why it last gave up leadership, or empty.",
    "refusals": "The number of client requests that were answered with an error, by error code.",
    "queued_write_bytes": "The size of the commands that are waiting to be appended.",
    "queued_read_bytes": "The size of the queries that are waiting for their answers.",
    "term": "The current term.",
    "voted_for": "The node that this node voted for in the current term, or empty.",
    "leader": "The leader, or empty while none is known.",
    "leader_address": "The leader's client address.",
    "leaderless_reason": "Why no leader is known, or empty.",
    "founding_waits_for": "The first members that must answer before the cluster is bootstrapped.",
    "leaderless_seconds": "The length of the current period without a leader, or of the last one.",
    "commit_index": "The last committed entry.",
    "last_applied": "The last entry that the state machine has applied.",
    "checkpoint_index": "The last entry that the node is known to have applied before its start.",
    "last_index": "The last entry of the log.",
    "first_index": "The first entry of the log.",
    "snapshot_index": "The last entry that the newest snapshot covers.",
    "saved_index": "The last entry on this node's disk.",
    "cluster_id": "The cluster that this node belongs to, or empty.",
    "incarnation": "The random id of this data directory.",
    "recovered": "The last `raft recover`: time, command, cluster ids, former members; or null.",
    "configuration_index": "The entry that holds the members in force.",
    "joint": "Whether a membership change is in the phase in which two sets of voters must agree.",
    "target": "The members after the change that is in progress.",
    "removed": "Whether this node was removed from the cluster.",
    "members": "A list with each member's `id`, `voter`, `role` (voter, joining or learner), "
    "`peer_address`, `client_address`, `incarnation`, `connected`, `refusal` (why the last "
    "connection with it was refused, or empty), `machine_versions`, `version` "
    "(of txraft) and `engine` (the version of SQLite, if that is the state machine). On a "
    "leader also `match_index`, how far the member's log is known to match, and `pace`, how the "
    "leader sends to it. `state` is leader, follower, candidate, learner, joining, unreachable, "
    "set-aside or unknown. From the members' reports, or null: `behind_entries`, `behind_seconds`, "
    "`diverged_index`, `sync_seconds` and `stall_seconds` (medians of 10 s), `slow`, `log_bytes`, "
    "`snapshot_index`, `snapshot_bytes`, `snapshot_error`, `uptime_seconds`, `storage_full`, "
    "`machine_held`, `slow_call` (one that is running, or that ended in the last minute), "
    "`low_memory`, `log_damaged`, `quota_bytes` (the quota that the member wants).",
    "machine_held": "Whether the node was started with `--hold`, and applies nothing.",
    "skipped": "The entries that were skipped.",
    "paused": "What the leader has stopped appending after a skip: `switch`, `ticks`, or nothing.",
    "migration_error": "Why the pending migration of a class failed or is refused, or empty.",
    "timer_count": "The number of timers of a `Coordinated` class; null for other state machines.",
    "failing_timer_count": "How many of them have failed or are paused.",
    "machine_version": "The version of the state machine in force; 1 for any replicated class.",
    "machine_versions": "The oldest and the newest version that this node supports.",
    "switch_waits_for": "Members that do not support the newest version, or are not connected.",
    "upgrade": "`rolling` while the members run different code or one is missing, `ready` if a "
    "switch can be made, or else empty.",
    "upgrades": "`manual` if a switch waits for `raft upgrade finalize`, or else `automatic`.",
    "uptime_seconds": "The time since the node started.",
    "cluster_time": "The cluster's time at the last applied entry, in seconds.",
    "log_bytes": "The size of the log since its first entry.",
    "oldest_log_age_seconds": "The age of the log's oldest entry.",
    "snapshot_bytes": "The approximate size of the newest snapshot.",
    "snapshot_count": "Snapshots taken since the start.",
    "snapshot_failed_count": "Snapshots that failed.",
    "snapshot_error": "Why the last snapshot failed, or empty.",
    "snapshot_running": "Whether a snapshot is being taken.",
    "restoring": "Whether the node is restoring a snapshot or a backup.",
    "snapshot_sent_bytes": "Bytes of snapshots sent to other nodes.",
    "snapshots_sending": "How many nodes are being sent a snapshot.",
    "uncommitted_bytes": "The size of the entries that are not committed.",
    "cache_bytes": "The size of the entries held in memory.",
    "state_bytes": "The size of the state as its quota counts it; null if the state machine "
    "has no quota.",
    "quota_bytes": "The quota in force, or null.",
    "memory_limit_bytes": "The process's memory limit: the host's memory, or a lower limit.",
    "save_count": "The number of writes to the log; each may hold many entries.",
    "entry_count": "The number of entries written to the log.",
    "sync_count": "The number of fsyncs of the log's files.",
    "client_count": "Connected clients.",
    "refused_count": "Commands refused before they reached the log.",
    "session_count": "Open sessions.",
    "session_evicted_count": "Sessions that were evicted because the session limit was reached.",
    "session_expired_count": "Sessions that expired because they were unused for too long.",
    "session_refused_count": "Sessions that could not be opened.",
    "copies_joined_count": "Retried batches of a session that shared the answer of the original.",
    "stall_count": "How often the process stalled for half an election timeout or more.",
    "stall_longest_seconds": "The longest of these.",
    "slow_call_count": "Calls into the state machine that took more than half an election timeout.",
    "slow_call_longest_seconds": "The longest of these.",
    "slow_call": "The last of these, or null: `method`, `index`, `seconds`, `is_running`.",
    "slow_save_count": "How often a log write was found pending for half an election "
    "timeout or more.",
    "slow_save_longest_seconds": "The longest of these.",
    "silence_count": "How often a connected member did not answer this leader for half an "
    "election timeout.",
    "silence_longest_seconds": "The longest of these.",
    "slow_answer_count": "Answers from members that took half an election timeout or more.",
    "slow_answer_longest_seconds": "The longest of these.",
    "bad_record_count": "Messages with damaged entries.",
    "malformed_count": "Connections that were closed because they sent malformed data.",
    "stalled_count": "Connections that were closed because they made no progress for too long.",
    "connection_refused_count": "Connections that were refused.",
    "log_left_out_count": "Log lines that were suppressed by rate limiting.",
    "storage_full": "Whether the disk has no space for new entries.",
    "data_directory": "The data directory.",
    "repair": "The last repair of a damaged log, or null: `state` (moving, writing, fetching or "
    "done), `begun_at`, `damages`, `set_aside` (files moved away), `last_term` and `last_index` "
    "(how far the log went).",
    "digest": "The digest of all results, and of the changes of a replicated class; equal on all "
    "nodes at the same entry.",
    "changed_replay": (
        "The first and the last entry of a replay at the start that produced a different digest, "
        "or empty."
    ),
    "rows_compared_index": (
        "The last entry at which a majority had the same SQLite rows; null for other state "
        "machines."
    ),
    "compared_index": "The last entry at which a majority had the same digest as this node.",
    "diverged": "Members whose digest differs from the majority's, with the first known entry.",
    "disputed_index": "The entry at which digests differ without a majority, or 0.",
    "disputed": "The nodes, grouped by their digest at `disputed_index`.",
    "encryption_key": "The name of the key that encrypts new files, or empty.",
    "tls": (
        "Null without `[tls]`. Otherwise the node's `name`; `expires_at`, `expires_seconds` and "
        "`expires_soon` of its certificate or CA; `reloads`; `reload_error` while it keeps using "
        "its previous files; `allow_plaintext`; `plaintext_connections` of clients; and "
        "`unauthorized`, the refused requests by command."
    ),
    "failure": "Why the node stopped, or empty.",
    "cpu_seconds": "CPU time of the process; only if the process runs nothing but the node.",
    "resident_bytes": "The resident memory of that process.",
    "most_resident_bytes": "The peak resident memory of that process.",
}
"""Each key of a status, with its documentation."""


@frozen(eq=False)
class Parts:
    """The components from which a node's status is collected."""

    context: NodeContext
    turn: Turn
    network: PeerNetwork
    listener: ClientListener
    forwarder: Forwarder
    sessions: SessionEntries
    members: KnownMembers
    founding: BootstrapWatch
    versions: MachineVersions
    divergence: DivergenceWatch
    slowness: SlownessWatch
    log_repair: LogRepair
    started_at: float
    self_check: SelfCheck
    changed_replay: tuple[int, int] | None
    checkpoint_index: int
    ticks: Ticks | None


def stopped_status(id: str, replica: Replica, failure: BaseException | None) -> dict[str, object]:
    """Return the status of a node that is not serving."""
    if isinstance(failure, Diverged):
        return {
            "id": id,
            "role": "diverged",
            "last_applied": replica.last_applied,
            "digest": replica.digest,
            "diverged": {id: failure.index},
            "failure": str(failure),
        }
    return {"id": id, "role": "stopped", "failure": str(failure) if failure else ""}


def status_of(parts: Parts, usage: Mapping[str, object]) -> dict[str, object]:
    """Return the status of a node and its cluster. `usage` is the process's resource usage.

    The result's keys are those of `KEYS`.
    """
    status = _plain(parts, usage)
    status |= _of_health(parts, status["members"])
    status["problems"] = problems(status)
    return status


def _of_health(parts: Parts, members: list[dict[str, Any]]) -> dict[str, object]:
    self_check, pending, configuration = (
        parts.self_check,
        parts.turn.pending,
        parts.context.server.configuration,
    )
    led, diverged = self_check.reports.of_leader(), parts.divergence.diverged
    rows = [
        row | self_check.reports.member(row["id"], led, diverged.get(row["id"])) for row in members
    ]
    up = {row["id"] for row in rows if row["state"] not in GONE}
    # A voter that is leaving in a joint change has no row, but still counts.
    leaving = configuration.outgoing - {row["id"] for row in rows}
    up |= {id for id in leaving if (id not in led.away if led else self_check.reports.is_near(id))}
    outage, upgrades = self_check.outages.current(), parts.versions.upgrades
    sides = configuration.voters, configuration.outgoing or configuration.voters
    voters = min(sides, key=lambda side: len(side & up) - len(side) // 2)
    return {
        "version": VERSION,
        "writes_work": outage is None,
        "reads_work": outage is None or outage.reads_work,
        "outage": None if outage is None else {"kind": outage.kind, "cause": outage.cause},
        "upgrade": upgrades.state,
        "upgrades": "manual" if upgrades.is_manual else "automatic",
        "cluster": parts.context.settings.cluster_name,
        "unready": "it was removed from the cluster"
        if parts.members.is_removed
        else self_check.unready(),
        "members": rows,
        "voters": len(voters),
        "voters_up": len(voters & up),
        "voters_needed": len(voters) // 2 + 1,
        "load": asdict(led.load if led else Load()),
        "leaderless_seconds": self_check.leaderless_seconds,
        "election_count": self_check.election_count,
        "handovers": dict(self_check.slow_leader.counts),
        "handover_reason": self_check.slow_leader.last_reason,
        **self_check.memory.status(),
        "refusals": dict(parts.listener.counters.errors),
        "queued_write_bytes": pending.writes.queued_bytes,
        "queued_read_bytes": pending.reads.waiting_bytes,
    }


def _plain(parts: Parts, usage: Mapping[str, object]) -> dict[str, Any]:
    context, node_log = parts.context, parts.turn.log
    server, replica = context.server, context.replica
    log, is_removed = server.log, parts.members.is_removed
    return {
        "id": context.id,
        "role": server.role.value,
        "term": server.current_term,
        "voted_for": server.voted_for or "",
        "leader": server.leader_id or "",
        "leader_address": parts.forwarder.leader_address,
        "leaderless_reason": leaderless_reason(context, is_removed, parts.founding.awaited),
        "founding_waits_for": [] if is_barred(context.server) else parts.founding.awaited,
        "commit_index": server.commit_index,
        "last_applied": replica.last_applied,
        "checkpoint_index": parts.checkpoint_index,
        "last_index": log.last_index,
        "first_index": log.first_index,
        "snapshot_index": server.snapshot_index,
        "saved_index": log.saved_index,
        **_identity(context),
        "configuration_index": log.configuration_index,
        "joint": server.configuration.is_joint,
        "target": [member.id for member in server.configuration.target],
        "removed": is_removed,
        "members": _members(parts),
        **_of_machine(parts),
        "machine_version": replica.versions.active,
        "machine_versions": list(parts.versions.span_of(context.id) or ()),
        "switch_waits_for": parts.versions.waits_for,
        "uptime_seconds": round(context.clock() - parts.started_at, 3),
        "cluster_time": replica.last_time_us / 1_000_000,
        **_of_snapshots(parts.turn),
        "uncommitted_bytes": log.size_bytes(server.commit_index + 1, log.last_index + 1),
        "cache_bytes": node_log.cache.size_bytes,
        "save_count": node_log.saves.save_count,
        "entry_count": node_log.saves.entry_count,
        "sync_count": context.storage.sync_count,
        **_client_counts(parts),
        **_of_slowness(parts.slowness),
        **_of_slow_calls(parts.self_check.slow_calls),
        **_of_bytes(parts),
        **_of_disk(parts),
        "tls": parts.forwarder.tls.status() if parts.forwarder.tls else None,
        "digest": replica.digest,
        **_compared(parts),
        **usage,
        "failure": "",
    }


def _of_disk(parts: Parts) -> dict[str, object]:
    return {
        "storage_full": parts.context.storage.full,
        "encryption_key": parts.context.settings.keys.writing_id,
        "data_directory": parts.context.settings.data_directory,
        "repair": _repair(parts.log_repair),
    }


def _identity(context: NodeContext) -> dict[str, object]:
    """Return the status keys for the cluster id, the incarnation and the last recovery."""
    identity, note = context.identity, context.replica.recovery
    told = {"cluster_id": identity.cluster_id, "incarnation": identity.incarnation}
    return {**told, "recovered": None if note is None else _recovered(note)}


def _recovered(note: RecoveryNote) -> dict[str, object]:
    return {
        "time": note.recovered_at,
        "command": note.command,
        "cluster_id": note.cluster_id,
        "previous_cluster_id": note.previous_cluster_id,
        "previous_members": sorted(note.previous_configuration.ids),
    }


def _client_counts(parts: Parts) -> dict[str, object]:
    sessions, pending = parts.context.replica.sessions, parts.turn.pending
    return {
        "client_count": parts.listener.connection_count,
        "refused_count": pending.writes.refused_count,
        "session_count": len(sessions),
        "session_evicted_count": sessions.evicted_count,
        "session_expired_count": sessions.expired_count,
        "session_refused_count": parts.sessions.refused_count,
        "copies_joined_count": pending.order.joined_count,
    }


def _of_bytes(parts: Parts) -> dict[str, object]:
    """Return the counters of damaged messages and of closed or refused connections."""
    peers, clients = parts.network.counters, parts.listener.counters
    logs = peers.log, clients.log, parts.context.complaints
    return {
        "bad_record_count": parts.turn.bad_record_count,
        "malformed_count": peers.malformed + clients.malformed,
        "stalled_count": peers.stalled + clients.stalled,
        "connection_refused_count": peers.refused + clients.refused,
        "log_left_out_count": sum(log.left_out_count for log in logs),
    }


def _of_snapshots(turn: Turn) -> dict[str, object]:
    snapshots, log = turn.snapshots, turn.context.server.log
    return {
        "log_bytes": log.size_bytes(log.first_index, log.last_index + 1),
        "oldest_log_age_seconds": turn.log.oldest_age_seconds,
        "snapshot_bytes": snapshots.policy.size_bytes,
        "snapshot_count": snapshots.taken_count,
        "snapshot_failed_count": snapshots.failed_count,
        "snapshot_error": snapshots.last_error,
        "snapshot_running": snapshots.is_taking,
        "restoring": snapshots.installing.is_active,
        "snapshot_sent_bytes": snapshots.sending.sent_bytes,
        "snapshots_sending": len(snapshots.sending.indexes),
    }


def _of_slowness(slowness: SlownessWatch) -> dict[str, object]:
    return {
        "stall_count": slowness.stalls.count,
        "stall_longest_seconds": round(slowness.stalls.longest_seconds, 3),
        "slow_save_count": slowness.saves.count,
        "slow_save_longest_seconds": round(slowness.saves.longest_seconds, 3),
        "silence_count": slowness.silences.count,
        "silence_longest_seconds": round(slowness.silences.longest_seconds, 3),
        "slow_answer_count": slowness.trips.count,
        "slow_answer_longest_seconds": round(slowness.trips.longest_seconds, 3),
    }


def _of_slow_calls(slow_calls: SlowCalls) -> dict[str, object]:
    return {
        "slow_call_count": slow_calls.count,
        "slow_call_longest_seconds": round(slow_calls.longest_seconds, 3),
        "slow_call": asdict(slow_calls.last) if slow_calls.last else None,
    }


def _compared(parts: Parts) -> dict[str, object]:
    """Return the status keys for the comparison of digests and rows."""
    divergence, rows = parts.divergence, parts.self_check.rows
    dispute = divergence.dispute or (rows.dispute if rows else None)
    return {
        "changed_replay": list(parts.changed_replay or ()),
        "rows_compared_index": rows.agreed_index if rows else None,
        "compared_index": divergence.agreed_index,
        "diverged": divergence.diverged,
        "disputed_index": dispute.index if dispute else 0,
        "disputed": [list(side) for side in dispute.sides] if dispute else [],
    }


def _of_machine(parts: Parts) -> dict[str, object]:
    upgrades, replica = parts.versions.upgrades, parts.context.replica
    machine = ITimerMachine(replica.machine, None)
    timer_count, failing_count = (None, None) if machine is None else machine.timer_counts()
    error = upgrades.switch_obstacle or replica.skips.migration_error
    if replica.skips.unconfirmed:
        error += (
            f"; this failure at entry {min(replica.skips.unconfirmed)} is final only once a "
            "majority has had it, so first start the voters that are down, with the same code"
        )
    found = {
        "switch": upgrades.has_switch and (bool(error) or SWITCH in upgrades.withheld()),
        "ticks": parts.ticks is not None and parts.ticks.is_paused,
    }
    return {
        "machine_held": parts.context.settings.hold,
        "skipped": sorted(replica.skips.done),
        "paused": [name for name, is_paused in found.items() if is_paused],
        "migration_error": error if upgrades.has_switch else "",
        "timer_count": timer_count,
        "failing_timer_count": failing_count,
    }


def _repair(log_repair: LogRepair) -> dict[str, object] | None:
    """Return the status of the current or last log repair, or None if there never was one."""
    repair = log_repair.repair
    if repair is None:
        return None
    return {
        "state": repair.state,
        "begun_at": repair.begun_at,
        "damages": list(repair.damages),
        "set_aside": list(repair.set_aside),
        "last_term": repair.last[0],
        "last_index": repair.last[1],
    }


def _role(configuration: Configuration, id: str) -> str:
    """Return `voter`, `joining` (it will vote once it has caught up) or `learner`."""
    if configuration.is_voter(id):
        return "voter"
    return "joining" if id in configuration.newcomers else "learner"


def _members(parts: Parts) -> list[dict[str, object]]:
    context, server = parts.context, parts.context.server
    leader = server.state if isinstance(server.state, Leader) else None
    rows: list[dict[str, object]] = []
    handshakes = parts.versions.upgrades.handshakes()
    for member in server.configuration.members:
        row: dict[str, object] = {
            "id": member.id,
            "voter": member.voter,
            "role": _role(server.configuration, member.id),
            "peer_address": member.peer_address,
            "client_address": member.client_address,
            "incarnation": member.incarnation,
            "connected": member.id == context.id or parts.network.is_connected(member.id),
        }
        span = parts.versions.span_of(member.id)
        row["machine_versions"] = list(span) if span else None
        code = context.identity if member.id == context.id else handshakes.get(member.id)
        row["version"] = (code.release or "0.1.0") if code else None
        row["refusal"] = parts.network.refusal_of(member.id)
        row["engine"] = (code.engine or None) if code else None
        if leader is not None:
            progress = leader.progress.get(member.id)
            row["match_index"] = server.match_index(member.id)
            row["pace"] = progress.pace.value if progress else "leader"
        rows.append(row)
    return rows


def leaderless_reason(context: NodeContext, is_removed: bool, awaited: Sequence[str]) -> str:
    """Return the apparent reason why a node knows no leader, or "" if it knows one.

    `awaited` are the first members that it is waiting for before it bootstraps the cluster.
    """
    server = context.server
    if server.leader_id is not None:
        return ""
    configuration = server.configuration
    term, index = server.lost
    repairing = (
        f"its log was damaged: until a leader has resent the entries up to entry {index} of term "
        f"{term}, it stands for no election, and votes only for nodes that have them"
    )
    if not configuration.members and server.is_repairing:
        return repairing
    if not configuration.members:
        return "it belongs to no cluster yet: bootstrap one, or let it join one"
    if is_removed:
        others = ", ".join(sorted(configuration.ids))
        return f"it was removed from the cluster: send requests to {others}, and stop this node"
    if founding.is_barred(server):
        return (
            "it has only its initial configuration, but the cluster has already run without this "
            "data directory, so it stands for no election"
        )
    if awaited:
        return (
            f"it is waiting for {', '.join(awaited)} before it bootstraps the cluster, because "
            "the data may be there: start each such node. If the cluster has run before, let this "
            "node join again; only in a new one may you remove a node from [[members]]"
        )
    voters = sorted(configuration.voters | configuration.outgoing)
    near = [voter for voter in voters if voter == context.id or context.network.is_connected(voter)]
    away = ", ".join(voter for voter in voters if voter not in near)
    reach = f"it reaches {len(near)} of {len(voters)} voters"
    beyond = f" (unreachable: {away})" if away else ""
    if not configuration.majority(near):
        return f"no quorum: {reach}{beyond}"
    if server.is_repairing:
        return f"{reach}{beyond}; {repairing}"
    if server.role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
        return (
            f"{reach}{beyond}; it is asking for their votes, which they refuse if their logs are "
            "more recent than its own or they hear from a leader"
        )
    return f"{reach}{beyond}; it is waiting for one of them to become the leader"
