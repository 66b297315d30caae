"""How the modules of this package declare kinds of problems, and the checks that find them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, Literal

from attrs import frozen

from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status

Problem = dict[str, Any]
Level = Literal["critical", "warning"]
Check = Callable[[Status], Iterator[Problem]]
MemberCheck = Callable[[Status, MemberStatus], Iterator[Problem]]


@frozen
class ProblemKind:
    """A kind of problem.

    Attributes:
        rank: its position among the problems of its level; the worst has the lowest.
        title: `{id}` stands for the node.
    """

    name: str
    level: Level
    rank: int
    title: str

    def at(self, id: str, effect: str, *remedy: tuple[str, str]) -> Problem:
        """Return a problem of node `id`, or of the cluster if that is empty.

        Each step of the remedy is a text and a command.
        """
        steps = [{"say": say, "run": run} for say, run in remedy]
        fields = {"kind": self.name, "node": id, "level": self.level}
        return {**fields, "title": self.title.format(id=id), "effect": effect, "remedy": steps}


DECLARED: Final[list[ProblemKind]] = []
CHECKS: Final[list[Check]] = []


def declare(name: str, level: Level, rank: int, title: str) -> ProblemKind:
    """Return a new `ProblemKind`, and add it to `DECLARED`."""
    DECLARED.append(ProblemKind(name, level, rank, title))
    return DECLARED[-1]


def check(function: Check) -> Check:
    """Run `function` for each status of a node that takes part in a cluster."""
    CHECKS.append(function)
    return function


def check_running(function: MemberCheck) -> MemberCheck:
    """Like `check`, but run `function` for each member that is not gone."""
    check(lambda status: (found for each in status.running for found in function(status, each)))
    return function
