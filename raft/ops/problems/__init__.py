"""Diagnosis of a cluster's problems, each with its node, its effect and its remedy.

A node derives the problems from its status. The status page and `raft status` only display them.
Each module has the problems of one subject. The functions exported here take a status as a dict.
"""

from __future__ import annotations

from typing import Final

from raft.add_ons import monitoring_modules

# Importing a module declares its kinds and its checks.
from raft.ops.problems import application, certificates, integrity, upgrades  # noqa: F401
from raft.ops.problems.availability import feasible
from raft.ops.problems.calls import describe_call
from raft.ops.problems.client_view import seen_from_outside
from raft.ops.problems.kinds import CHECKS, DECLARED, Problem
from raft.ops.problems.members import left_behind, wiped
from raft.ops.problems.outside import why_outside
from raft.ops.problems.phrases import LOST_HOSTS
from raft.ops.problems.speed import BEHIND_SECONDS
from raft.ops.problems.storage import quota_problem
from raft.ops.status.fields import Facts
from raft.ops.status.node import Status

__all__ = [
    "ADD_ONS",
    "BEHIND_SECONDS",
    "KINDS",
    "LOST_HOSTS",
    "describe_call",
    "left_behind",
    "problems",
    "quota_problem",
    "seen_from_outside",
    "summary",
    "verdict",
    "wiped",
]

ADD_ONS: Final = list(monitoring_modules())
KINDS: Final = {
    each.name: each for each in sorted(DECLARED, key=lambda it: (it.level != "critical", it.rank))
}
"""Each kind of problem by its name, the worst first."""


def problems(facts: Status | Facts) -> list[Problem]:
    """Return the problems in a node's status, the worst first.

    Each is a dict with `kind`, `node`, `level`, `title`, `effect` and `remedy`. A node that is not
    taking part in a cluster reports only the reason for that.
    """
    status = facts if isinstance(facts, Status) else Status.of(facts)
    if reason := why_outside(status):
        return [reason]
    found = [each for check in CHECKS for each in check(status)]
    return feasible(sorted(found, key=lambda each: list(KINDS).index(each["kind"])), status)


def verdict(facts: Facts) -> str:
    """State whether writes and reads work. A node outside the cluster reports only on itself."""
    status = Status.of(facts)
    # Facts without the key `members` say nothing about the node's membership.
    if status.role in ("stopped", "diverged") or status.removed or facts.get("members") == []:
        return "This node serves no writes or reads."
    if status.writes_work:
        is_limited = status.unusable_fields and status.role == "leader"
        return "Some calls of the class fail." if is_limited else "Writes and reads work."
    return "Writes fail; reads work." if status.reads_work else "Writes and reads fail."


def summary(facts: Facts) -> str:
    """State how many node failures a healthy cluster tolerates."""
    spare = Status.of(facts).spare_voters
    if spare < 1:
        return "There is only one voter: if it stops, writes and reads stop."
    return f"The cluster tolerates the failure of {'one node' if spare == 1 else f'{spare} nodes'}."
