"""Detection of contradictions among a few operations, which needs no search.

A queue whose values are unique, and in which no dequeue has an unknown outcome, is linearizable if
and only if it has none of four contradictions (Henzinger, Sezgin and Vafeiadis, "Aspect-Oriented
Linearizability Proofs", 2013): a value is dequeued that was not enqueued before, a value is
dequeued twice, two values are reordered, or the queue is found empty although it never was. If some
dequeues have unknown outcomes, a contradiction among the other operations still refutes the
history. If no contradiction remains once the unknown dequeues are assumed to have removed the
values that block others, the history is linearizable.

A list that is only appended to and read has similar contradictions. Their absence does not prove
that it is linearizable, but one that is found explains the fault better than a search does.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable, Iterable, Sequence
from itertools import pairwise
from typing import Final

from attrs import evolve, frozen

from raft.tools.checker.history import Operation
from raft.tools.checker.models import hashable

Conflict = tuple[Operation, ...]
"""Operations that contradict each other. An empty tuple means that there is no contradiction."""

_NEVER: Final = 1 << 200
"""A time that is later than any real one."""


def list_conflict(operations: Sequence[Operation]) -> Conflict | None:
    """Return a contradiction among the appends and reads of one list, or None if none is evident.

    A read, and an append that returned a length, each reveal how long the list was at some moment
    during the operation.
    """
    if any(each.op not in ("append", "get") for each in operations):
        return None
    known = [each for each in operations if each.ok]
    reads = [each for each in known if each.op == "get" and _is_list(each.output)]
    for shorter, longer in pairwise(sorted(reads, key=_length)):
        read = _values(longer)
        if read[: _length(shorter)] != _values(shorter):
            return (shorter, longer)
    longest = max(reads, key=_length, default=None)
    places: dict[object, Operation] = {}
    for each in known:
        if each.op == "append" and type(each.output) is int:
            if each.output in places:
                return (places[each.output], each)
            places[each.output] = each
            if longest is None or not 0 < each.output <= _length(longest):
                continue
            if _values(longest)[each.output - 1] != hashable(each.value):
                return (each, longest)
    return _shrinking(known) or None


def _shrinking(known: Iterable[Operation]) -> Conflict:
    """Return two operations of which the later saw a shorter list than the earlier, or ()."""
    told = [each for each in known if each.op == "get" or type(each.output) is int]
    ends = sorted(told, key=lambda each: each.return_ns or 0)
    longest: Operation | None = None
    position = 0
    for each in sorted(told, key=lambda each: each.call_ns):
        while position < len(ends) and (ends[position].return_ns or 0) < each.call_ns:
            if longest is None or _length(ends[position]) > _length(longest):
                longest = ends[position]
            position += 1
        before = _length(each) - (1 if each.op == "append" else 0)
        if longest is not None and _length(longest) > before:
            return (longest, each)
    return ()


def _is_list(output: object) -> bool:
    return output is None or isinstance(output, list | tuple)


def _values(read: Operation) -> tuple[Hashable, ...]:
    found = hashable(read.output)
    return found if isinstance(found, tuple) else ()


def _length(operation: Operation) -> int:
    """Return the length of the list after the operation, according to the operation's output."""
    output = operation.output
    if type(output) is int:
        return output
    return len(output) if isinstance(output, list | tuple) else 0


# -- Queues --------------------------------------------------------------------------------


@frozen
class _Passage:
    """One value's stay in the queue. Its leaving times are `_NEVER` if it was never dequeued."""

    enqueue: Operation
    entered_ns: int
    dequeue: Operation | None = None

    @property
    def operations(self) -> Conflict:
        return (self.enqueue,) if self.dequeue is None else (self.enqueue, self.dequeue)

    @property
    def leaves_after_ns(self) -> int:
        return _NEVER if self.dequeue is None else self.dequeue.call_ns

    @property
    def leaves_by_ns(self) -> int:
        end = None if self.dequeue is None else self.dequeue.return_ns
        return _NEVER if end is None else end


def queue_conflict(operations: Sequence[Operation]) -> Conflict | None:
    """Return a contradiction in a queue's history, () if it is linearizable, or None if undecided.

    A search must decide if values are not unique, or if it is not evident which values were removed
    by the dequeues whose outcome is unknown.
    """
    dequeues: dict[Hashable, Operation] = {}
    empties, unknown = [], []
    enqueues: dict[Hashable, Operation] = {}
    for each in operations:
        if each.op == "enqueue":
            if enqueues.setdefault(hashable(each.value), each) is not each:
                return None
        elif not each.ok:
            unknown.append(each)
        elif each.output is None:
            empties.append(each)
    for each in operations:
        if each.op == "dequeue" and each.ok and each.output is not None:
            value = hashable(each.output)
            put = enqueues.get(value)
            if put is None:
                return (each,)
            if value in dequeues:
                return (put, dequeues[value], each)
            if (each.return_ns or 0) < put.call_ns:
                return (put, each)
            dequeues[value] = each
    passages = [
        _Passage(put, _entered_ns(put, taken), taken)
        for value, put in enqueues.items()
        for taken in (dequeues.get(value),)
        # An enqueue that never returned, and whose value was never seen, may not have happened.
        if put.ok or taken is not None
    ]
    if not unknown:
        return _swapped(passages) or _not_empty(passages, empties)
    # Leave out the unknown dequeues and the values that they may have removed. A contradiction in
    # the remainder is also a contradiction in the whole history.
    left = [each for each in passages if each.dequeue is not None]
    conflict = _swapped(left) or _not_empty(left, empties)
    if not conflict:
        left += _taken(passages, empties, unknown)
        if _swapped(left) or _not_empty(left, empties):
            return None
    return conflict


def _taken(
    passages: Sequence[_Passage], empties: Sequence[Operation], unknown: Sequence[Operation]
) -> list[_Passage]:
    """Return the passages of the values that no known dequeue returned, with assumed dequeues.

    The dequeues with an unknown outcome are assigned, earliest first, to those values that would
    otherwise block later operations.
    """
    met_ns = max(
        [each.enqueue.call_ns for each in passages if each.dequeue is not None]
        + [each.call_ns for each in empties],
        default=0,
    )
    staying = sorted(
        (each for each in passages if each.dequeue is None), key=lambda each: each.entered_ns
    )
    takers = iter(sorted(unknown, key=lambda each: each.call_ns))
    return [
        evolve(each, dequeue=next(takers, None)) if each.entered_ns < met_ns else each
        for each in staying
    ]


def _entered_ns(put: Operation, taken: Operation | None) -> int:
    """Return the time by which a value has certainly entered the queue."""
    moments = [each.return_ns for each in (put if put.ok else None, taken) if each is not None]
    return min(each for each in moments if each is not None)


def _swapped(passages: Sequence[_Passage]) -> Conflict:
    """Return the operations of two values that certainly left the queue out of order, or ()."""
    entered = sorted(passages, key=lambda each: each.entered_ns)
    last: _Passage | None = None
    position = 0
    for each in sorted(passages, key=lambda each: each.enqueue.call_ns):
        while position < len(entered) and entered[position].entered_ns < each.enqueue.call_ns:
            if last is None or entered[position].leaves_after_ns > last.leaves_after_ns:
                last = entered[position]
            position += 1
        if last is not None and each.leaves_by_ns < last.leaves_after_ns:
            return (*last.operations, *each.operations)
    return ()


def _not_empty(passages: Sequence[_Passage], empties: Sequence[Operation]) -> Conflict:
    """Return a dequeue that found the queue empty, and the operations that disprove it; or ().

    Those operations show that the queue held some value during the whole dequeue.
    """
    entered = sorted(passages, key=lambda each: each.entered_ns)
    moments = [each.entered_ns for each in entered]
    stays: list[_Passage] = []
    for each in entered:
        longer = not stays or each.leaves_after_ns > stays[-1].leaves_after_ns
        stays.append(each if longer else stays[-1])
    for empty in empties:
        chain: list[_Passage] = []
        reached = empty.call_ns
        # Build a chain of overlapping stays: of the values that had entered by `reached`, take the
        # one that stays longest.
        while place := bisect_left(moments, reached):
            if stays[place - 1].leaves_after_ns <= reached:
                break
            chain.append(stays[place - 1])
            reached = chain[-1].leaves_after_ns
            if reached > (empty.return_ns or 0):
                return (*(each for passage in chain for each in passage.operations), empty)
    return ()
