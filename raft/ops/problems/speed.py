"""Problems of members that are slow, or behind."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raft.ops.problems.kinds import Problem, check_running, declare
from raft.ops.problems.phrases import NEW_NODE, replace_command
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status

BEHIND_SECONDS: Final = 2.0
SLOW_DISK: Final = declare("slow-disk", "warning", 480, "The disk of {id} is slow")
SLOW_REACTOR: Final = declare("slow-reactor", "warning", 520, "The process of {id} is slow")
BEHIND: Final = declare("behind", "warning", 530, "{id} is behind")


@check_running
def _speed(status: Status, member: MemberStatus) -> Iterator[Problem]:
    if status.freshest(member).storage_full:
        # The full disk is the cause, and has its own problem.
        return
    id = member.id
    if member.slow == "slow-disk":
        took = f"One fsync takes {1000 * (member.sync_seconds or 0):,.0f} ms."
        yield SLOW_DISK.at(
            id,
            f"{took} {_waiting(status, member)}",
            ("See what keeps the disk busy, and whether it is failing:", "iostat -x 1"),
            (f"If it stays slow, start {NEW_NODE}", replace_command(status, id)),
        )
    elif member.slow == "slow-reactor":
        took = f"It stalls for {1000 * (member.stall_seconds or 0):,.0f} ms at a time."
        yield SLOW_REACTOR.at(
            id,
            f"{took} {_waiting(status, member)}",
            ("Check whether its host is short of CPU or memory:", "vmstat 1"),
            ("If not, look in its log for slow calls, and for code that blocks the reactor.", ""),
        )
    elif (member.behind_seconds or 0) > BEHIND_SECONDS:
        lacks = f"{member.behind_entries:,} entries, {member.behind_seconds:.0f} s of writes"
        yield BEHIND.at(
            id,
            f"It lacks {lacks}.",
            (
                (
                    "If it does not catch up, check its log and the leader's, and whether "
                    "CPU, disk or network is the bottleneck."
                ),
                "",
            ),
        )


def _waiting(status: Status, member: MemberStatus) -> str:
    if member.id == status.leader:
        return "It is the leader, and will transfer the leadership when another voter is healthy."
    if member.role == "voter" and status.spare_voters < 1:
        return "It is needed for a majority, so every write waits for it."
    return "Writes do not wait for it while a majority is faster."
