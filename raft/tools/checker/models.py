"""The checker's models, which say how a single copy of the state would have answered.

A `Model` defines how each operation changes the state, which is all that the search needs. The
built-in models also have a *plan*: a translation of one key's history into reads, writes and swaps
of small integers, which is much faster to search (see `raft.tools.checker.ordering`).

None stands for no value: an absent key, a register that was never written, or an empty queue. A key
that holds None reads as if it were absent, and only `delete` can distinguish the two.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial

from attrs import field, frozen

from raft.tools.checker.history import Operation
from raft.tools.checker.moves import Kind, Move, State

Step = Callable[[State, "Judged"], tuple[bool, State]]
"""A function (state, operation) -> (whether the result is legal in that state, the next state)."""


@frozen
class Judged:
    """An operation as a model sees it, with hashable values. `known` is true if it returned."""

    op: str
    value: Hashable
    expected: Hashable
    output: Hashable
    known: bool
    client: Hashable = None


@frozen
class Plan:
    """The input of a search: one key's operations as `Move` tuples, and the initial state."""

    moves: list[Move]
    initial: State


@frozen
class Model:
    """The sequential specification of one key: its initial state and its operations.

    The operations in `reads` are assumed to have changed nothing.

    Attributes:
        name: the name shown in reports.
        steps: the `Step` function for each operation name.
        initial: the initial state.
        reads: the names of the operations that never change the state.
        conflict: looks for a contradiction among one key's operations without a search. It returns
            the contradicting operations, () if they are linearizable, or None if only a search can
            decide.
        plan: translates one key's operations into moves that are faster to search, or returns None
            if it cannot.
    """

    name: str
    steps: Mapping[str, Step]
    initial: State = None
    reads: frozenset[str] = field(default=frozenset({"get", "read"}))
    plan: Callable[[Sequence[Operation]], Plan | None] = lambda _: None
    conflict: Callable[[Sequence[Operation]], tuple[Operation, ...] | None] = lambda _: None

    def planned(self, operations: Sequence[Operation]) -> Plan:
        """Return the search's input for one key's operations, without those that cannot matter."""
        taking_part = [each for each in operations if self.matters(each)]
        plan = self.plan(taking_part)
        if plan is None:
            if not isinstance(self.initial, Hashable):
                raise TypeError(
                    f"the states of the model {self.name} must be hashable, and so must not be a "
                    f"{type(self.initial).__name__}; use a tuple or a frozenset"
                )
            moves = [self._general(number, each) for number, each in enumerate(taking_part)]
            plan = Plan(moves, (self.initial,))
        return plan

    def contradiction(self, operations: Sequence[Operation]) -> tuple[Operation, ...] | None:
        """Return operations that evidently contradict each other, without a search.

        The result is () if the history is evidently linearizable, and None if a search must decide.
        """
        return self.conflict([each for each in operations if self.matters(each)])

    def matters(self, operation: Operation) -> bool:
        """Return whether the operation returned a result, or may have changed the state."""
        return operation.ok is True or (operation.ok is None and operation.op not in self.reads)

    def is_idle(self, operation: Operation) -> bool:
        """Return whether the operation is known to have changed nothing."""
        return operation.op in self.reads

    def _general(self, number: int, operation: Operation) -> Move:
        judged = Judged(
            operation.op,
            hashable(operation.value),
            hashable(operation.expected),
            hashable(operation.output) if operation.ok else None,
            operation.ok is True,
            operation.client,
        )
        kind = Kind.GENERAL_READ if self.is_idle(operation) else Kind.GENERAL
        step = partial(_step, self.steps[operation.op], judged)
        return move_of(operation, kind, number, step=step, equals=judged)


@frozen
class BuiltInModel(Model):
    """A model in which the result False means that an operation was refused."""

    def is_idle(self, operation: Operation) -> bool:
        """Return whether the operation is a read, or was refused."""
        is_refused = operation.ok is True and operation.output is False
        # For a dequeue, False is the value of the item that it has removed.
        return operation.op in self.reads or (is_refused and operation.op != "dequeue")


def _step(step: Step, judged: Judged, boxed: State) -> State | None:
    """Return the state after a model's `step`, or None if the operation is impossible there.

    Both states are wrapped in a tuple, because None is also a valid state of a model.
    """
    state: State = boxed[0]  # type: ignore[index]
    legal, after = step(state, judged)
    if judged.known:
        return (after,) if legal else None
    # An unknown operation that has no effect is equivalent to one that never happened.
    return None if after == state else (after,)


def move_of(
    operation: Operation,
    kind: Kind,
    number: int,
    need: State = None,
    to: State = None,
    step: Callable[[State], State | None] | None = None,
    equals: Hashable = None,
    rank: float = 0.0,
) -> Move:
    """Return the `Move` that represents `operation` in a search, with its call and return times.

    Its return time is None if the outcome is unknown. The other arguments are fields of `Move`.
    """
    end = operation.return_ns if operation.ok else None
    return Move(kind, operation.call_ns, end, number, need, to, step, equals, rank)


def hashable(value: object) -> Hashable:
    """Return a hashable equivalent of a plain value."""
    if isinstance(value, (list, tuple)):
        return tuple(map(hashable, value))
    if isinstance(value, dict):
        return frozenset((key, hashable(inner)) for key, inner in value.items())
    return value
