"""Moves: operations reduced to the state that they require and the state that they leave."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from enum import IntEnum
from typing import Final, NamedTuple

State = Hashable

ABSENT: Final = 0
"""The state of an absent key. A CLEAR produces it, and is impossible in it."""

UNREAD: Final = -1
"""The state that stands for all values which no operation reads or expects."""


class Kind(IntEnum):
    """How a move depends on the state, and changes it."""

    READ = 1
    """Possible if the state is `need`. It changes nothing."""

    UNLESS = 2
    """Possible if the state is not `need`. It changes nothing."""

    WRITE = 3
    """Always possible. It sets the state to `to`."""

    SWAP = 4
    """Possible if the state is `need`. It sets the state to `to`."""

    CLEAR = 5
    """Possible if the state is not ABSENT. It sets the state to ABSENT."""

    GENERAL = 6
    """The move's `step` function decides whether it is possible, and returns the next state."""

    GENERAL_READ = 7
    """Possible if the move's `step` function allows it. It changes nothing."""


class Move(NamedTuple):
    """One operation as the search sees it: its precondition and its effect on the state.

    This is a tuple to save memory, because a history may have a million moves.

    Attributes:
        kind: determines which of the fields below are used.
        call_ns: when the operation began.
        return_ns: when it ended, or None if it never did and so may not have taken effect.
        number: the operation's position in the list from which the moves were made.
        need: the state it requires, or the one it excludes.
        to: the state it leaves.
        step: returns the next state for a given state, or None if the move is impossible there.
        equals: GENERAL moves with equal values here are interchangeable. None matches no other
            move.
        rank: moves with a lower rank are tried first. This affects speed, but never the verdict.
    """

    kind: Kind
    call_ns: int
    return_ns: int | None
    number: int
    need: State = None
    to: State = None
    step: Callable[[State], State | None] | None = None
    equals: Hashable = None
    rank: float = 0.0


def result_of(move: Move, state: State) -> State | None:
    """Return the state after a move; None if it is impossible in that state."""
    kind = move.kind
    if kind is Kind.WRITE:
        return move.to
    if kind is Kind.READ:
        return state if state == move.need else None
    if kind is Kind.SWAP:
        return move.to if state == move.need else None
    if kind is Kind.CLEAR:
        return ABSENT if state != ABSENT else None
    if kind is Kind.UNLESS:
        return state if state != move.need else None
    return move.step(state) if move.step is not None else None
