"""The built-in models: a key of the key-value store, a register, a lock and a queue.

`MODELS` maps the names that `raft check --model` accepts to these models.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import Final

from attrs import define, field

from raft.tools.checker.conflicts import list_conflict, queue_conflict
from raft.tools.checker.history import Operation
from raft.tools.checker.models import BuiltInModel, Judged, Model, Plan, hashable, move_of
from raft.tools.checker.moves import ABSENT, UNREAD, Kind, Move, State

UNREACHABLE: Final = -2
"""A state that never occurs. A move that needs it makes the history illegal."""

Form = tuple[Kind, State, State]
"""(kind, need, to), as in a `Move`."""


@define
class _Names:
    """Numbers the values that some operation reads or expects. None is numbered ABSENT."""

    _numbers: dict[Hashable, int] = field(factory=dict)

    def wanted(self, value: object) -> int:
        """Return the number of a value that an operation reads or expects, assigning one if new."""
        if value is None:
            return ABSENT
        return self._numbers.setdefault(self._key(value), len(self._numbers) + 1)

    def written(self, value: object) -> int:
        """Return the number of a written value, or UNREAD. Call `wanted` for all values first."""
        return ABSENT if value is None else self._numbers.get(self._key(value), UNREAD)

    def _key(self, value: object) -> Hashable:
        # True and 1 are different values, although Python compares them as equal.
        return (bool, value) if type(value) is bool else hashable(value)


def _moves(
    operations: Sequence[Operation], formed: Callable[[Operation], Form | None]
) -> list[Move]:
    moves = []
    for number, each in enumerate(operations):
        form = formed(each)
        if form is not None:
            moves.append(move_of(each, form[0], number, form[1], form[2]))
    return moves


# -- A key of the store, and a register --------------------------------------------------------

_GETS: Final = frozenset({"get", "read"})
_PUTS: Final = frozenset({"put", "set", "write"})


def _plan_of_key(operations: Sequence[Operation]) -> Plan | None:
    ops = {each.op for each in operations}
    if "append" in ops:
        return _plan_of_list(operations) if ops <= {"append", "get"} else None
    stores_none = any(
        each.value is None and (each.op == "cas" or each.op in _PUTS) for each in operations
    )
    if "delete" in ops and stores_none:
        return None
    if "cas" in ops and _mixes_bools(operations):
        return None
    names = _Names()
    for each in operations:
        if each.op == "cas":
            names.wanted(each.expected)
        elif each.op in _GETS:
            names.wanted(each.output)
    return Plan(_moves(operations, partial(_form_of_key, names)), ABSENT)


def _mixes_bools(operations: Sequence[Operation]) -> bool:
    """Return whether booleans are mixed with 0 or 1, which the store's cas treats as equal."""
    kinds = {
        type(value)
        for each in operations
        for value in (each.value, each.expected)
        if value in (0, 1)
    }
    return bool in kinds and len(kinds) > 1


def _form_of_key(names: _Names, each: Operation) -> Form | None:
    if each.op in _PUTS:
        return Kind.WRITE, None, names.written(each.value)
    if each.op in _GETS:
        return Kind.READ, names.wanted(each.output), None
    output = each.output if each.ok else None
    if each.op == "delete":
        if output is None:
            return Kind.WRITE, None, ABSENT
        return (Kind.CLEAR, None, ABSENT) if output else (Kind.READ, ABSENT, None)
    expected, value = names.wanted(each.expected), names.written(each.value)
    if output is False:
        return Kind.UNLESS, expected, None
    if not each.ok and expected == value:
        return None
    return Kind.SWAP, expected, value


def _plan_of_list(operations: Sequence[Operation]) -> Plan:
    """Return the search's input for a list that is only appended to and read; states are lengths.

    A list only grows, so every list that was read must be a prefix of the longest one. The longest
    one thus gives the content at each length up to its own. Beyond that length, no read
    distinguishes values.
    """
    reads = [each.output for each in operations if each.op == "get"]
    longest: tuple[Hashable, ...] = ()
    for read in reads:
        if isinstance(read, (list, tuple)) and len(read) > len(longest):
            longest = tuple(map(hashable, read))
    places: dict[Hashable, list[int]] = {}
    for place, value in enumerate(longest):
        places.setdefault(value, []).append(place)
    lengths = [each.output for each in operations if each.op == "append" and each.ok]
    is_all_read = all(type(each) is int and each <= len(longest) for each in lengths)
    moves = []
    for number, each in enumerate(operations):
        value = hashable(each.value)
        found = places.get(value, [])
        if each.op == "get":
            moves.append(move_of(each, Kind.READ, number, _length_read(each.output, longest)))
        elif each.ok and type(each.output) is int:
            length = each.output
            fits = length > len(longest) or (length > 0 and longest[length - 1] == value)
            need = length - 1 if fits else UNREACHABLE
            moves.append(move_of(each, Kind.SWAP, number, need, length))
        elif not each.ok and is_all_read and len(found) <= 1:
            # If its value is not in the list, assume that the append never happened.
            moves += [move_of(each, Kind.SWAP, number, place, place + 1) for place in found]
        else:
            step = partial(_lengthened, frozenset(found), len(longest))
            equals = (each.ok, tuple(found))
            moves.append(move_of(each, Kind.GENERAL, number, step=step, equals=equals))
    return Plan(moves, 0)


def _lengthened(found: frozenset[int], length_read: int, length: State) -> State | None:
    if isinstance(length, int) and (length in found or length >= length_read):
        return length + 1
    return None


def _length_read(output: object, longest: tuple[Hashable, ...]) -> int:
    if output is None:
        return 0
    read = hashable(output)
    if not isinstance(read, tuple) or not read or longest[: len(read)] != read:
        return UNREACHABLE
    return len(read)


_STORED_NONE: Final = ("None is stored",)


def _stored(value: Hashable) -> State:
    """Return the state after storing `value`. True and 1 give different states."""
    if value is None:
        return _STORED_NONE
    return (bool, value) if type(value) is bool else value


def _value_in(state: State) -> Hashable:
    if state is _STORED_NONE:
        return None
    if isinstance(state, tuple) and len(state) == 2 and state[0] is bool:
        return state[1]  # type: ignore[no-any-return]
    return state


def _get(state: State, operation: Judged) -> tuple[bool, State]:
    value = _value_in(state)
    is_same = (type(value) is bool) == (type(operation.output) is bool)
    return is_same and operation.output == value, state


def _put(state: State, operation: Judged) -> tuple[bool, State]:  # noqa: ARG001
    return True, _stored(operation.value)


def _delete(state: State, operation: Judged) -> tuple[bool, State]:
    return operation.output in (None, state is not None), None


def _cas(state: State, operation: Judged) -> tuple[bool, State]:
    equal = _value_in(state) == operation.expected
    legal = equal if operation.output is None else operation.output == equal
    return legal, _stored(operation.value) if equal else state


def _append(state: State, operation: Judged) -> tuple[bool, State]:
    if state is None or state is _STORED_NONE:
        state = ()
    if not isinstance(_value_in(state), tuple):
        return False, state
    longer = (*state, operation.value)  # type: ignore[misc]
    return operation.output in (None, len(longer)), longer


KEY_VALUE: Final[Model] = BuiltInModel(
    "key-value store",
    {
        "get": _get,
        "put": _put,
        "set": _put,
        "delete": _delete,
        "cas": _cas,
        "append": _append,
    },
    plan=_plan_of_key,
    conflict=list_conflict,
)
"""The model of one key of `raft.machines.kv`. Lists are compared as tuples.

The output of a put is ignored. A delete or an append without an output may have had any result. A
cas that returned without an output is taken to have stored its value.
"""

REGISTER: Final[Model] = BuiltInModel(
    "register",
    {"read": _get, "get": _get, "write": _put, "put": _put, "set": _put, "cas": _cas},
    plan=_plan_of_key,
)
"""A register with read, write and compare-and-set."""


# -- A lock ------------------------------------------------------------------------------------


def _owner(operation: Operation | Judged) -> Hashable:
    return operation.client if operation.value is None else hashable(operation.value)


def _acquire(state: State, operation: Judged) -> tuple[bool, State]:
    is_free = state is None
    return (operation.output is not False) == is_free, (_owner(operation),) if is_free else state


def _release(state: State, operation: Judged) -> tuple[bool, State]:
    is_held = state == (_owner(operation),)
    return (operation.output is not False) == is_held, None if is_held else state


def _plan_of_lock(operations: Sequence[Operation]) -> Plan:
    names = _Names()
    for each in operations:
        if each.op == "release":
            names.wanted(_owner(each))

    def formed(each: Operation) -> Form:
        owner = names.written(_owner(each))
        need, to = (ABSENT, owner) if each.op == "acquire" else (owner, ABSENT)
        is_refused = each.ok is True and each.output is False
        return (Kind.UNLESS, need, None) if is_refused else (Kind.SWAP, need, to)

    return Plan(_moves(operations, formed), ABSENT)


LOCK: Final[Model] = BuiltInModel(
    "lock", {"acquire": _acquire, "release": _release}, reads=frozenset(), plan=_plan_of_lock
)
"""An exclusive lock. The owner is the operation's `value`, or its client if that is None.

Both operations return True on success, and a missing output counts as True. `acquire` returns False
while anyone holds the lock, and `release` returns False if the owner does not hold it.
"""


# -- A queue -----------------------------------------------------------------------------------


def _enqueue(state: State, operation: Judged) -> tuple[bool, State]:
    return True, (*_waiting(state), operation.value)


def _dequeue(state: State, operation: Judged) -> tuple[bool, State]:
    waiting = _waiting(state)
    if not waiting:
        return operation.output is None, state
    return operation.output == waiting[0], waiting[1:]


@define
class _Line:
    """The times between which each value leaves the queue, according to the known dequeues.

    It is filled only if values are unique. A value that is enqueued first must then be dequeued
    first, so the search can abandon at once an order of enqueues that contradicts the dequeues.
    """

    _calls: dict[Hashable, int]
    _returns: dict[Hashable, int]
    _may_vanish: bool
    """Whether an unknown dequeue may have removed a value that no known dequeue returned."""

    def leaves_by(self, value: Hashable) -> float:
        return self._returns.get(value, math.inf)

    def leaves_after(self, value: Hashable) -> float:
        return self._calls.get(value, -math.inf if self._may_vanish else math.inf)

    def enqueued(self, value: Hashable, queue: State) -> State | None:
        end, waiting = self.leaves_by(value), _waiting(queue)
        if any(end < self.leaves_after(each) for each in waiting):
            return None
        return (*waiting, value)


def _waiting(queue: State) -> tuple[Hashable, ...]:
    return queue if isinstance(queue, tuple) else ()


def _dequeued(value: Hashable, queue: State) -> State | None:
    waiting = _waiting(queue)
    return waiting[1:] if waiting and waiting[0] == value else None


def _vanished(queue: State) -> State | None:
    waiting = _waiting(queue)
    return waiting[1:] if waiting else None


def _was_empty(queue: State) -> State | None:
    return None if _waiting(queue) else queue


def _plan_of_queue(operations: Sequence[Operation]) -> Plan:
    known = [each for each in operations if each.op == "dequeue" and each.ok]
    taken = {hashable(each.output): each for each in known if each.output is not None}
    values = Counter(
        hashable(each.value)
        for each in operations
        if each.op == "enqueue" and (each.ok or hashable(each.value) in taken)
    )
    may_vanish = len(known) < sum(each.op == "dequeue" for each in operations)
    line = _Line({}, {}, True)
    if all(values[each] <= 1 for each in taken):
        calls = {value: each.call_ns for value, each in taken.items()}
        returns = {value: each.return_ns or 0 for value, each in taken.items()}
        line = _Line(calls, returns, may_vanish)
    moves = []
    for number, each in enumerate(operations):
        if each.op == "enqueue":
            value = hashable(each.value)
            if value not in taken:
                if not each.ok:
                    # No result depends on this value, so assume that it was never enqueued.
                    continue
                value = UNREAD_VALUE
            step = partial(line.enqueued, value)
            rank = line.leaves_by(value)
            move = move_of(each, Kind.GENERAL, number, step=step, equals=(value,), rank=rank)
        elif not each.ok:
            move = move_of(each, Kind.GENERAL, number, step=_vanished, equals=(), rank=math.inf)
        elif each.output is None:
            move = move_of(each, Kind.GENERAL_READ, number, step=_was_empty)
        else:
            step = partial(_dequeued, hashable(each.output))
            move = move_of(each, Kind.GENERAL, number, step=step)
        moves.append(move)
    return Plan(moves, ())


UNREAD_VALUE: Final = ("never dequeued",)

QUEUE: Final[Model] = BuiltInModel(
    "queue",
    {"enqueue": _enqueue, "dequeue": _dequeue},
    initial=(),
    reads=frozenset(),
    plan=_plan_of_queue,
    conflict=queue_conflict,
)
"""A FIFO queue. `enqueue` adds a value, and `dequeue` returns the oldest one, or None if empty."""

MODELS: Final[Mapping[str, Model]] = {
    "kv": KEY_VALUE,
    "register": REGISTER,
    "lock": LOCK,
    "queue": QUEUE,
}
