"""Shrinking of a non-linearizable history to the few operations that show the fault.

Only those operations are removed whose removal could not make a legal history illegal. The
remainder is therefore illegal by itself, and is also the reason why the whole history is illegal.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable, Sequence
from typing import Final

from attrs import evolve

from raft.tools.checker.history import Operation
from raft.tools.checker.models import Model, hashable
from raft.tools.checker.ordering import Outcome, Search

SHRINK_STEPS: Final = 100_000
"""The search steps allowed for one candidate. If they run out, the candidate is rejected."""

SHRINK_SECONDS: Final = 10.0

_SHOWN = 40
_ROUNDS = 6

Group = tuple[Operation, ...]
"""Operations that can only be removed together."""


def shrunk(
    operations: Sequence[Operation],
    model: Model,
    blocked_ns: int | None = None,
    clock: Callable[[], float] = time.monotonic,
) -> list[Operation]:
    """Return a small part of an illegal history that is illegal by itself.

    Args:
        operations: the history of one key.
        model: the model of that key.
        blocked_ns: the time of a return that no order gets past, if it is known.
        clock: returns seconds. After `SHRINK_SECONDS` the result is not shrunk any further.
    """
    deadline = clock() + SHRINK_SECONDS

    def is_illegal(part: Sequence[Operation]) -> bool:
        if clock() > deadline:
            return False
        plan = model.planned(part)
        return Search(plan.moves, plan.initial).run(SHRINK_STEPS) is Outcome.NONE

    chunk = sorted((each for each in operations if model.matters(each)), key=_call_ns)
    if blocked_ns is not None:
        shorter = [each for each in _until(chunk, blocked_ns) if model.matters(each)]
        chunk = shorter if is_illegal(shorter) else chunk
    for _ in range(_ROUNDS):
        before = len(chunk)
        for groups_of in (_idle, _unread, _passed_on):
            chunk = _thinned(chunk, groups_of(chunk, model), is_illegal)
        if len(chunk) == before:
            break
    return chunk


def _call_ns(operation: Operation) -> int:
    return operation.call_ns


def _until(chunk: Sequence[Operation], end_ns: int) -> list[Operation]:
    """Truncate a history at `end_ns`. Operations that return later get an unknown outcome."""
    return [
        evolve(each, ok=None, return_ns=None, output=None)
        if each.return_ns is not None and each.return_ns > end_ns
        else each
        for each in chunk
        if each.call_ns <= end_ns
    ]


def _idle(chunk: Sequence[Operation], model: Model) -> list[Group]:
    """Return a group of one for each operation that changes nothing, and so can be removed."""
    return [(each,) for each in chunk if model.is_idle(each)]


def _unread(chunk: Sequence[Operation], model: Model) -> list[Group]:
    """Return a group of one for each write whose value no operation in `chunk` reads or expects.

    Such a write can be removed if no operation requires the state to *differ* from some value,
    because the previous state can then last until the next write.
    """
    ops = model.steps.keys()
    if "get" not in ops or any(
        each.op == "append" or each.op == "delete" or (each.op == "cas" and each.output is False)
        for each in chunk
    ):
        return []
    wanted: set[Hashable] = set()
    for each in chunk:
        if each.op == "cas":
            wanted.add(hashable(each.expected))
        elif each.op in model.reads:
            wanted.add(hashable(each.output))
    return [
        (each,) for each in chunk if not model.is_idle(each) and hashable(each.value) not in wanted
    ]


def _passed_on(chunk: Sequence[Operation], model: Model) -> list[Group]:
    """Return one group for each value of a queue: its enqueue and its dequeue, if it has one.

    Removing such a group leaves the order of all other values unchanged.
    """
    if "enqueue" not in model.steps:
        return []
    groups: dict[Hashable, list[Operation]] = {}
    for each in chunk:
        if each.op == "enqueue":
            groups.setdefault(hashable(each.value), []).append(each)
        elif each.ok and each.output is not None:
            groups.setdefault(hashable(each.output), []).append(each)
    return [
        tuple(group)
        for group in groups.values()
        if sum(each.op == "enqueue" for each in group) == 1
        and sum(each.op == "dequeue" for each in group) <= 1
    ]


def _thinned(
    chunk: list[Operation],
    groups: list[Group],
    is_illegal: Callable[[Sequence[Operation]], bool],
) -> list[Operation]:
    """Return `chunk` without those `groups` of operations that it can lose and stay illegal.

    The groups are tried in ever smaller batches.
    """
    size = len(groups)
    while size and groups:
        kept: list[Group] = []
        for start in range(0, len(groups), size):
            batch = groups[start : start + size]
            gone = {id(each) for group in batch for each in group}
            rest = [each for each in chunk if id(each) not in gone]
            if is_illegal(rest):
                chunk = rest
            else:
                kept += batch
        groups = kept
        size //= 2
    return chunk


def chunk_text(key: Hashable, chunk: Sequence[Operation], model: Model) -> str:
    """Format a counterexample with one operation per line, in the order of the calls.

    Only the last 40 operations are listed.
    """
    shown = chunk[-_SHOWN:]
    start = min((each.call_ns for each in shown), default=0)
    rows = [
        (
            each.client if each.client.isprintable() else ascii(each.client),
            since(start, each.call_ns),
            "?" if each.return_ns is None or not each.ok else since(start, each.return_ns),
            label(each),
        )
        for each in shown
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [
        f"  {client:{widths[0]}}  {call:>{widths[1]}} .. {end:<{widths[2]}}  {text}"
        for client, call, end, text in rows
    ]
    if len(chunk) > _SHOWN:
        lines.insert(0, f"  ... and {len(chunk) - _SHOWN} before")
    about = f"no order of these explains every result ({model.name}, key {key!r}):"
    return "\n".join([about, *lines])


def since(start_ns: int, time_ns: int) -> str:
    """Format the time from `start_ns` to `time_ns` with a suitable unit."""
    span: float = time_ns - start_ns
    for unit in ("ns", "us", "ms"):
        if span < 1000:
            return f"{span:.4g} {unit}"
        span /= 1000
    return f"{span:.6g} s"


def label(operation: Operation) -> str:
    """Format an operation with its arguments and its result, such as `cas 1 2 -> True`."""
    asked = [repr(operation.value)] if operation.value is not None else []
    if operation.op == "cas":
        asked = [repr(operation.expected), repr(operation.value)]
    text = " ".join([operation.op, *asked])
    if not operation.ok:
        return f"{text} (refused)" if operation.ok is False else f"{text} (outcome unknown)"
    tells = operation.output is not None or operation.op in ("get", "read", "dequeue")
    return f"{text} -> {operation.output!r}" if tells else text
