"""Problems of states that differ between the nodes, or after a restart."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import Final

from raft.ops.problems.kinds import Problem, check, check_running, declare
from raft.ops.problems.phrases import FINISH_SQLITE, keys_option, names, rejoin_step
from raft.ops.problems.upgrades import engines
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status

DIVERGED: Final = declare("diverged", "critical", 80, "{id} has wrong data")


def diverged(status: Status, id: str, index: int, others: str) -> Problem:
    """Return the problem of node `id`. `others` is a sentence on the rest of the cluster."""
    return DIVERGED.at(
        id,
        f"Its state has differed from the majority's since entry {index:,}, so it no longer "
        f"serves. {others}".strip(),
        ('Keep its data directory, and find out why; see "Troubleshooting" in the manual.', ""),
        ("Check its state machine: a node that is given none runs kv.", ""),
        rejoin_step(status, id, when="When the cause is corrected,"),
    )


DISPUTED: Final = declare(
    "disputed", "critical", 90, "The nodes' data differ, and no majority agrees"
)


@check
def _differences(status: Status) -> Iterator[Problem]:
    if status.disputed:
        yield _unresolved_divergence(status)
    elif status.snapshots_differ:
        yield _different_snapshots(status)


def _unresolved_divergence(status: Status) -> Problem:
    sides = " against ".join(names(side) for side in status.disputed)
    since = f"Since entry {status.disputed_index:,}: {sides}."
    restore = _keep_one_state(status)
    if len(set(engines(status).values())) > 1:
        return DISPUTED.at(
            "",
            f"{since} Their versions of SQLite may read the same file differently.",
            (f"Remove no node. {FINISH_SQLITE}", ""),
            *restore,
        )
    differing = names(sorted(id for side in status.disputed for id in side), "or")
    catch_up = (
        "Start the nodes that are down, and solve any problem above, so that all members catch up: "
        "their data may produce a majority, which ends the dispute."
    )
    return DISPUTED.at(
        "",
        f"{since} All nodes keep serving, so some return wrong results.",
        (catch_up, ""),
        (f"Do not restart {differing}, and add and remove no node, whatever else is advised.", ""),
        *restore,
    )


SNAPSHOTS_DIFFER: Final = declare(
    "snapshots-differ", "warning", 190, "The snapshots of the nodes differ"
)


def _different_snapshots(status: Status) -> Problem:
    sides = " against ".join(names(side) for side in status.snapshots_differ)
    compare = (
        "Otherwise send the same query to each node. If their data are equal, correct snapshot(), "
        "or remove `compare_snapshots`:"
    )
    return SNAPSHOTS_DIFFER.at(
        "",
        f"The sides are {sides}. That stops no node. Either their data differ, because a command "
        "was changed without a new version, or equal states give different bytes, as after a "
        "change of the snapshot's format, or with a set in it.",
        ("If a deploy is in progress, finish it. The nodes then compare again.", ""),
        (compare, "raft read --consistency local -e ADDRESS QUERY"),
        *_keep_one_state(status),
    )


def _keep_one_state(status: Status) -> tuple[tuple[str, str], ...]:
    """Return the steps that give all nodes the state of one."""
    name = status.cluster or status.cluster_id or "NAME"
    return (
        (
            "If they still differ, stop all clients, compare the data, and save the right node's:",
            f"raft backup -e ADDRESS chosen.backup{keys_option(status)}",
        ),
        (
            "Give that state to all nodes, which ends the dispute. Then correct the cause:",
            f"raft restore chosen.backup --replace --cluster {quote(name)}{keys_option(status)}",
        ),
    )


CHANGED_REPLAY: Final = declare(
    "changed-replay", "critical", 100, "The state of {id} changed when it was restarted"
)


@check
def _changed_replay(status: Status) -> Iterator[Problem]:
    if entries := status.changed_replay:
        yield CHANGED_REPLAY.at(
            status.id,
            f"Replaying entries {entries[0]:,} to {entries[1]:,} gave different results than "
            "before the restart.",
            ("If the state machine was changed by mistake, run the previous code again.", ""),
            (
                (
                    "Otherwise find out with `raft replay` what is not deterministic, or what "
                    "snapshots lose; see "
                    '"Replay a node\'s log" in the manual.'
                ),
                "",
            ),
        )


SNAPSHOT_DOUBT: Final = declare(
    "snapshot-doubt", "warning", 200, "The snapshots of {id} may lose data"
)


@check_running
def _snapshot_doubt(_: Status, member: MemberStatus) -> Iterator[Problem]:
    if doubt := member.snapshot_doubt:
        mib = (member.log_bytes or 0) / 2**20
        yield SNAPSHOT_DOUBT.at(
            member.id,
            f"{doubt}. The node keeps its log, which has {mib:,.1f} MiB, and refuses writes once "
            "its disk is full. Its backups have the same fault.",
            ("Correct the class, and deploy it. Nothing is lost until then.", ""),
            (
                "If you can do without that data, compact the log once. The data is then lost:",
                f"raft snapshot --accept-loss {quote(member.id)}",
            ),
        )


SNAPSHOT_FORM: Final = declare(
    "snapshot-form", "warning", 543, "The snapshots of {id} change the form of its data"
)


@check_running
def _snapshot_form(_: Status, member: MemberStatus) -> Iterator[Problem]:
    if form := member.snapshot_form:
        effect = f"No data is lost, but after restore(), {form}."
        yield SNAPSHOT_FORM.at(member.id, effect, ("Correct the class, and deploy it.", ""))


SNAPSHOT_UNCHECKED: Final = declare(
    "snapshot-unchecked", "warning", 545, "The snapshots of {id} are not checked"
)


@check_running
def _snapshot_unchecked(_: Status, member: MemberStatus) -> Iterator[Problem]:
    if cause := member.snapshot_check_error:
        yield SNAPSHOT_UNCHECKED.at(
            member.id,
            f"An attribute that snapshot() forgets would be lost without a warning: {cause}.",
            ("Remove that cause, and try again:", f"raft snapshot {quote(member.id)}"),
            ("Where no check is possible, check the snapshots with `raft replay`.", ""),
        )
