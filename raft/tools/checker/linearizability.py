"""The linearizability checker for histories of operations.

A history is linearizable if its operations can be put in one order in which each takes effect at a
moment between its call and its return, and in which a single copy of the state would give the
recorded results. The search for that order is Wing and Gong's algorithm with Lowe's memoization,
and it orders operations only when a return forces it (see `raft.tools.checker.ordering`). It is
exponential in the worst case, but fast on the histories of a correct system.

- Keys are independent, so each is searched separately.
- An operation with an unknown outcome never ends: it may take effect at any time after
  its call, or never.
- An operation that was definitely refused is left out. If it did take effect, any result that
  reveals this cannot be explained.
- The searches for different keys take turns with a growing budget, so a key that is easy to refute
  is refuted quickly, however hard another key is. The first refutation ends the check.
- When the budget is spent, the verdict is UNKNOWN, never OK.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Hashable, Iterable
from enum import Enum
from typing import Final

from attrs import define, evolve, frozen

from raft.tools.checker.counterexample import chunk_text, shrunk
from raft.tools.checker.history import Operation
from raft.tools.checker.models import Model
from raft.tools.checker.objects import KEY_VALUE, MODELS
from raft.tools.checker.ordering import Outcome, Search

__all__ = ["KEY_VALUE", "MODELS", "Model", "Report", "Verdict", "check"]

BUDGET_STEPS: Final = 5_000_000
"""How many steps (a few microseconds each) all searches may take together."""

_FIRST_TURN_STEPS = 1_000
_SLICE_STEPS = 5_000
"""The number of steps between two checks of the deadline."""

_SHOWN = 40


class Verdict(Enum):
    """The result of a check: linearizable, not linearizable, or undecided within the budget."""

    OK = "linearizable"
    ILLEGAL = "not linearizable"
    UNKNOWN = "unknown: the budget is spent"


@frozen
class Report:
    """The verdict on a history, with its evidence.

    Attributes:
        verdict: OK, ILLEGAL or UNKNOWN.
        steps: how many steps the search took.
        key: the key that is not linearizable, or the first that was not decided; None if OK.
        piece: for ILLEGAL, a counterexample: a few operations on that key that contradict each
            other.
        text: a readable explanation, which lists the counterexample with one operation per line.
        undecided: for UNKNOWN, all keys that were not decided.
        operation_count: the number of operations in the history, including those left out.
        key_count: the number of distinct keys.
    """

    verdict: Verdict
    steps: int
    key: Hashable = None
    piece: tuple[Operation, ...] = ()
    text: str = ""
    undecided: tuple[Hashable, ...] = ()
    operation_count: int = 0
    key_count: int = 0


def check(
    history: Iterable[Operation],
    model: Model = KEY_VALUE,
    budget_steps: int = BUDGET_STEPS,
    budget_seconds: float = math.inf,
    clock: Callable[[], float] = time.monotonic,
) -> Report:
    """Check whether a history is linearizable, and return a `Report` with the verdict.

    Args:
        history: the operations, in any order.
        model: the specification that each key must follow.
        budget_steps: how many steps all searches may take together.
        budget_seconds: how long all searches may take together.
        clock: returns the current time in seconds.

    Raises:
        ValueError: the model does not know an operation, or one returns before it is called.
    """
    keys: dict[Hashable, list[Operation]] = {}
    for operation in history:
        _checked(operation, model)
        keys.setdefault(operation.key, []).append(operation)
    budget = _Budget(budget_steps, clock() + budget_seconds, clock)
    count = sum(map(len, keys.values()))
    report = Report(Verdict.OK, 0, operation_count=count, key_count=len(keys))
    searches: dict[Hashable, Search | None] = dict.fromkeys(keys)
    turn = _FIRST_TURN_STEPS
    while searches and not budget.is_spent():
        for key, left in list(searches.items()):
            # No search is needed if the model finds a contradiction, or rules one out.
            chunk = model.contradiction(keys[key]) if left is None else None
            search = left or _search(keys[key] if chunk is None else [], model)
            outcome = budget.spend(search, turn)
            if outcome is Outcome.NONE:
                chunk = tuple(shrunk(keys[key], model, search.blocked_ns))
            if chunk:
                text = chunk_text(key, chunk, model)
                found = evolve(report, verdict=Verdict.ILLEGAL, steps=budget.steps)
                return evolve(found, key=key, piece=chunk, text=text)
            searches[key] = search
            if outcome is Outcome.FOUND:
                del searches[key]
            if budget.is_spent():
                break
        turn *= 2
    return _undecided(evolve(report, steps=budget.steps), tuple(searches))


def _undecided(report: Report, keys: tuple[Hashable, ...]) -> Report:
    """Return the report with the verdict UNKNOWN if any `keys` remain undecided."""
    if not keys:
        return report
    names = ", ".join(sorted(map(str, keys))[:_SHOWN])
    text = f"undecided after {report.steps} steps: {len(keys)} keys, among them {names}"
    return evolve(report, verdict=Verdict.UNKNOWN, key=keys[0], undecided=keys, text=text)


@define
class _Budget:
    """The budget of all searches together, in steps and in time."""

    left: int
    deadline: float
    clock: Callable[[], float]
    steps: int = 0

    def is_spent(self) -> bool:
        """Return whether the steps or the time have run out."""
        return self.left <= 0 or self.clock() >= self.deadline

    def spend(self, search: Search, turn: int) -> Outcome:
        """Run a search for `turn` steps, or until it ends or the budget is spent."""
        while True:
            allowed = min(turn, self.left, _SLICE_STEPS)
            outcome = search.run(allowed)
            self.steps += search.steps_taken
            self.left -= search.steps_taken
            turn -= allowed
            if outcome is not Outcome.OPEN or turn <= 0 or self.is_spent():
                return outcome


def _search(operations: list[Operation], model: Model) -> Search:
    plan = model.planned(operations)
    return Search(plan.moves, plan.initial)


def _checked(operation: Operation, model: Model) -> None:
    if operation.op not in model.steps:
        raise ValueError(f"the {model.name} model has no operation {operation.op!r}: {operation}")
    if operation.ok and (operation.return_ns is None or operation.return_ns < operation.call_ns):
        raise ValueError(
            "a successful operation has no return time, or returned before it was called: "
            f"{operation}"
        )
