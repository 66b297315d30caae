"""Transactions, which check conditions and then run operations, all in one revision."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Raw

from raft.codec.scanning import Cursor
from raft.coordination.machine import checks, keys, locks, queues, values
from raft.coordination.machine.rows import KeyRow
from raft.coordination.machine.state import Tables
from raft.errors import CommandError

_ABSENT: Final = KeyRow(checks.encode(None), 0, 0, 0, 0.0)
_INCOMPARABLE: Final = object()
"""A value that equals nothing, and is neither smaller nor greater than anything."""

_LONG_STRINGS: Final = {0xDA: 3, 0xDB: 5}
"""The first byte of an encoded string of 256 bytes or more, and the size of its header."""


def _compare(found: Any, sign: object, other: Any) -> bool:
    if sign in ("==", "!="):
        return bool(found == other) == (sign == "==")
    if sign not in ("<", ">"):
        raise CommandError("bad-command", "a condition compares with ==, !=, < or >")
    try:
        return bool(found < other if sign == "<" else found > other)
    except TypeError:
        return False


def _row(state: Tables, key: str) -> KeyRow:
    return state.keys.get(checks.name(key)) or _ABSENT


def by_value(state: Tables, key: str, sign: str, other: object) -> bool:
    """Return whether a key's value is `==`, `!=`, `<` or `>` to `other`, as `sign` says.

    An absent key has the value None. `<` and `>` are false for values that cannot be ordered.

    If two lists or dicts must be decoded for the comparison, the larger one counts towards the
    limit `transaction_bytes`, up to threefold if it consists of nested lists and dicts.
    """
    stored = _row(state, key).value
    if header := _LONG_STRINGS.get(stored[0]):
        # UTF-8 bytes sort in the same order as code points.
        encoded = other.encode() if isinstance(other, str) else _INCOMPARABLE
        return _compare(stored[header:], sign, encoded)
    if values.is_container(stored):
        given = checks.encode(other)
        if not _may_compare(stored, sign, given):
            return _compare(_INCOMPARABLE, sign, other)
        # Equal values differ in encoded size by at most a factor of 9, as 1 and 1.0 do.
        is_longer = sign in ("==", "!=") and len(given) > 9 * len(stored)
        state.compared_bytes += max(_cost(stored), 0 if is_longer else _cost(given))
        if state.version > 1:
            state.bound("transaction_bytes", state.compared_bytes)
        if is_longer:
            return _compare(_INCOMPARABLE, sign, other)
        if isinstance(other, Raw):
            other = checks.decode(other)
    return _compare(checks.decode(stored), sign, other)


def _may_compare(stored: bytes, sign: object, given: bytes) -> bool:
    """Return whether a comparison with a stored list or dict depends on its content."""
    if (entered := Cursor(given).enter()) is None:
        return False
    _, is_dict = entered
    return not is_dict if sign in ("<", ">") else len(stored) <= 9 * len(given)


def _cost(encoded: bytes) -> int:
    return len(encoded) + 2 * values.most_containers(encoded)


def by_revision(state: Tables, key: str, sign: str, other: int) -> bool:
    """Return whether the revision of a key's last change compares to `other` as `sign` says.

    `sign` is `==`, `!=`, `<` or `>`. An absent key has the revision 0.
    """
    return _compare(_row(state, key).revision, sign, checks.whole("revision", other))


def by_creation(state: Tables, key: str, sign: str, other: int) -> bool:
    """Return whether the revision of a key's creation compares to `other` as `sign` says.

    `sign` is `==`, `!=`, `<` or `>`. An absent key has the revision 0.
    """
    return _compare(_row(state, key).created, sign, checks.whole("revision", other))


CONDITIONS: Final = checks.Verbs(
    {
        "value": by_value,
        "revision": by_revision,
        "created": by_creation,
        "held": locks.held,
        "given": queues.is_given,
    }
)
TIMED: Final = checks.Verbs(
    {"set": keys.store, "delete": keys.delete, "add": keys.add, "put": queues.put}
)
OPERATIONS: Final = checks.Verbs({**TIMED.functions, "done": queues.done})


def are_true(state: Tables, conditions: list[Any]) -> bool:
    """Return whether all conditions are true. All are evaluated, so that any bad one is refused."""
    state.bound("operations", len(conditions))
    state.compared_bytes = 0
    truths = [CONDITIONS.call(state, condition) for condition in conditions]
    return all(truths)


def commit(state: Tables, conditions: Any, then: Any, otherwise: Any = None) -> list[Any]:
    """Run `then` if all conditions are true, else `otherwise`; return `[were true, results]`.

    Both are lists of `set`, `delete`, `add`, `put` and `done`. If the delivery of a `done` has
    ended, the whole transaction is refused with `no-lease`.

    `results` has the result of each operation that ran. No key may be written twice.
    """
    otherwise = [] if otherwise is None else otherwise
    for part in (conditions, then, otherwise):
        if type(part) is not list:
            raise CommandError("bad-command", "conditions, then and otherwise must be lists")
        state.bound("operations", len(part))
    is_true = are_true(state, conditions)
    operations = then if is_true else otherwise
    state.bound("transaction_bytes", len(checks.encode(operations)))
    results = [OPERATIONS.call(state, operation) for operation in operations]
    for operation, result in zip(operations, results, strict=True):
        if result is False and operation[0] == "done" and state.version > 1:
            _, queue, item, _ = operation
            raise CommandError("no-lease", f"item {item} of {queue} is no longer this worker's")
    written = [key for verb, key, *_ in operations if verb not in ("put", "done")]
    if len(set(written)) < len(written):
        raise CommandError("twice", "a transaction may write each key once")
    return [is_true, results]
