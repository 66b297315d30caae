"""The reasons why a node takes no part in a cluster. It then reports no other problem."""

from __future__ import annotations

from typing import Final

from raft.ops.problems.integrity import diverged
from raft.ops.problems.kinds import Problem, declare
from raft.ops.problems.members import RECOVERIES, must_join, refused, split
from raft.ops.problems.phrases import (
    LOST_HOSTS,
    config_path,
    join_command,
    names,
    rejoin_step,
    start_command,
)
from raft.ops.problems.storage import damaged_database
from raft.ops.status.node import Status

FOUNDING: Final = declare(
    "founding", "critical", 20, "The new cluster is waiting for its first members"
)
FAILED: Final = declare("failed", "critical", 70, "{id} has stopped serving")
REMOVED: Final = declare("removed", "warning", 210, "{id} was removed from the cluster")


def why_outside(status: Status) -> Problem | None:
    """Return the problem of a node that is not taking part in a cluster, or None."""
    id = status.id
    if status.database_damaged:
        return damaged_database(id, "")
    if status.role == "diverged":
        return diverged(status, id, status.diverged[id], "")
    if status.role == "stopped":
        again = "Fix the cause that its log reports, and start it again:", start_command(status, id)
        return FAILED.at(id, status.failure or "It was told to stop.", again)
    if status.removed:
        return REMOVED.at(
            id,
            "It receives no new entries. The other nodes continue without it.",
            ("Stop its process, and take its address out of your clients' lists.", ""),
            rejoin_step(status, id, when="To bring it back,"),
        )
    if not status.members:
        return _no_cluster(status, id)
    others = [each for each in status.members if each.id != id]
    if knowing := [each for each in others if each.stale_node == id]:
        if status.leader and knowing[0].refusal_kind in RECOVERIES:
            return split(status, knowing[0].id)
        return must_join(status, id, knowing[0], "")
    refusing = [each for each in others if each.refusal]
    refusing = [each for each in refusing if not each.stale_node]
    if not status.leader and refusing and len(refusing) >= min(2, len(others)):
        return refused(id, refusing[0], "")
    if not status.leader and (awaited := status.founding_waits_for):
        return FOUNDING.at(
            "",
            f"All first members must answer once before the cluster bootstraps; {id} has not "
            f"heard from {names(awaited)}.",
            (f"Start {names(awaited)}:", start_command(status, awaited[0])),
            (
                (
                    "If all are running, check the network, and that all configuration files have "
                    "the same [[members]]."
                ),
                "",
            ),
        )
    return None


NO_CLUSTER: Final = declare("no-cluster", "warning", 220, "{id} belongs to no cluster yet")


def _no_cluster(status: Status, id: str) -> Problem:
    if status.leader:
        effect = f"It is joining, and receives the cluster's state from {status.leader}."
        wait = "Wait. If the leader cancels the join, `raft join` and the leader's log say why."
        return NO_CLUSTER.at(id, effect, (wait, ""))
    file = config_path(status, id)
    return NO_CLUSTER.at(
        id,
        "It is waiting to be added to a cluster, and serves no clients.",
        ("If it was a member, check its data_directory, and that the volume is mounted.", ""),
        ("If a member is running, let it join through that:", join_command(status, id, file)),
        (f"If all members are lost, there is nothing to join; follow {LOST_HOSTS}.", ""),
    )
