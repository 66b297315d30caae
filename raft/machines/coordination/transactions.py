"""Transactions: conditions, and the operations that follow from them, in one revision."""

from __future__ import annotations

from typing import Any, Final

from raft.errors import CommandError
from raft.machines.coordination import checks, keys, locks, queues
from raft.machines.coordination.state import Tables


def _compare(found: Any, sign: object, other: Any) -> bool:
    if sign in ("==", "!="):
        return bool(found == other) == (sign == "==")
    if sign not in ("<", ">"):
        raise CommandError("bad-command", "a condition compares with ==, !=, < or >")
    try:
        return bool(found < other if sign == "<" else found > other)
    except TypeError:
        return False


def _entry(state: Tables, key: str) -> list[Any]:
    return keys.get(state, key) or [None, 0, 0]


def by_value(state: Tables, key: str, sign: str, other: object) -> bool:
    """Compare a key's value, None if it is absent, by `==`, `!=`, `<` or `>`."""
    return _compare(_entry(state, key)[0], sign, other)


def by_revision(state: Tables, key: str, sign: str, other: int) -> bool:
    """Compare the revision of a key's last change, 0 if it is absent."""
    return _compare(_entry(state, key)[1], sign, checks.whole("revision", other))


def by_creation(state: Tables, key: str, sign: str, other: int) -> bool:
    """Compare the revision of a key's creation, 0 if it is absent."""
    return _compare(_entry(state, key)[2], sign, checks.whole("revision", other))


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


def commit(state: Tables, conditions: Any, then: Any, otherwise: Any = None) -> list[Any]:
    """Do `then` if all conditions are true, else `otherwise`; return `[were true, results]`.

    Both are lists of `set`, `delete`, `add`, `put` and `done`. If the delivery of a `done` has
    ended, the whole transaction is refused with `no-lease`.
    """
    otherwise = [] if otherwise is None else otherwise
    for part in (conditions, then, otherwise):
        if type(part) is not list:
            raise CommandError("bad-command", "conditions, then and otherwise must be lists")
        state.bound("operations", len(part))
    truths = [CONDITIONS.call(state, condition) for condition in conditions]
    operations = then if all(truths) else otherwise
    state.bound("transaction_bytes", len(checks.encode(operations)))
    results = [OPERATIONS.call(state, operation) for operation in operations]
    for operation, result in zip(operations, results, strict=True):
        if result is False and operation[0] == "done" and state.version > 1:
            _, queue, item, _ = operation
            raise CommandError("no-lease", f"item {item} of {queue} is no longer this worker's")
    written = [key for verb, key, *_ in operations if verb not in ("put", "done")]
    if len(set(written)) < len(written):
        raise CommandError("twice", "a transaction may write each key once")
    return [all(truths), results]
