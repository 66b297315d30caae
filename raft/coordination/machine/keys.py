"""Keys with revisions, and counters."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from raft.coordination.machine import checks, values
from raft.coordination.machine.rows import KeyRow
from raft.coordination.machine.state import Owned, Tables
from raft.errors import CommandError

INT_BYTES: Final = 9
"""The maximum size of an encoded integer."""


def store(state: Tables, key: str, value: object, options: object = None) -> int:
    """Store a value under `key`, and return the revision.

    The option `lease` or `ttl` makes the key expire. Without them, any earlier expiry is removed.
    """
    checks.name(key)
    given, lease, due = checks.options(options, "lease", "ttl"), 0, 0.0
    if "lease" in given:
        lease = checks.owner(state, given["lease"], Owned("key", key))
    if "ttl" in given:
        due = state.time + checks.seconds("ttl", given["ttl"], 1)
    _write(state, key, checks.value(state, value), lease, due)
    return state.revision


def _write(state: Tables, key: str, value: bytes, lease: int, due: float) -> None:
    old = state.keys.get(key)
    created = state.revision if old is None else old.created
    state.keys.put(key, KeyRow(value, state.revision, created, lease, due))
    state.written.append((key, value))


def delete(state: Tables, key: str) -> bool:
    """Delete a key, and return whether it existed."""
    if state.keys.get(checks.name(key)) is None:
        return False
    state.keys.put(key, None)
    state.written.append((key, None))
    return True


def add(state: Tables, key: str, amount: int) -> int:
    """Add `amount` to the integer under a key, which is 0 if absent, and return the sum.

    The key keeps its lease and ttl. A value that is not an integer, or a sum beyond 64 bits, is
    refused.
    """
    checks.whole("amount", amount, -checks.LARGEST - 1)
    old = state.keys.get(checks.name(key)) or KeyRow(checks.encode(0), 0, 0, 0, 0.0)
    number = checks.decode(old.value) if len(old.value) <= INT_BYTES else None
    if type(number) is not int:
        raise CommandError("not-a-number", f"{key} holds something else than an int")
    if not -checks.LARGEST - 1 <= number + amount <= checks.LARGEST:
        raise CommandError("overflow", f"{key} would need more than 64 bits")
    _write(state, key, checks.encode(number + amount), old.lease, old.due)
    return number + amount


def get(state: Tables, key: str) -> list[Any] | None:
    """Return a key's `[value, revision, created, lease]`, or None if it is absent.

    `revision` and `created` are the revisions of its last change and its creation. `lease` is an id
    or None.
    """
    row = state.keys.get(checks.name(key))
    if row is None:
        return None
    return [checks.decode(row.value), row.revision, row.created, row.lease or None]


def scan(
    state: Tables, prefix: str, limit: int, after: str | None = None, expiry: bool = False
) -> list[list[Any]]:
    """Return up to `limit` rows `[key, value, revision]` whose keys begin with `prefix`.

    The rows are sorted by key, and start after the key `after`. With `expiry`, each row also has
    the seconds left of its ttl, and its lease, or None for each.
    """
    rows = starting(state, prefix, after)
    found = ([key, row.value, row.revision] for key, row in rows)
    if expiry is True:
        found = ([key, row.value, row.revision, *expiry_of(state, row)] for key, row in rows)
    return values.page(limit, found, 1)


def starting(state: Tables, prefix: str, after: str | None) -> Iterator[tuple[str, KeyRow]]:
    """Return the keys that begin with `prefix` and follow `after`, in order, with their rows."""
    last = None if after is None else checks.name(after, 0)
    rows: Iterator[Any] = state.keys.rows.starting(checks.name(prefix, 0), last)
    return rows


def expiry_of(state: Tables, row: KeyRow) -> tuple[float | None, int | None]:
    """Return the seconds left of a key's ttl, and its lease."""
    return checks.seconds_left(state, row.due) if row.due else None, row.lease or None
