"""Locks, semaphores, elections and barriers, all built on FIFO requests for shares of a name.

A request is called a *place* in the commands, and has an id that its client chooses.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from raft.coordination.machine import checks, values
from raft.coordination.machine.rows import PlaceRow
from raft.coordination.machine.state import LockLine, Owned, Tables
from raft.coordination.machine.topics import ANY_REVISION
from raft.errors import CommandError


def acquire(
    state: Tables, lease: int, name: str, place: bytes, share: int, size: int, options: Any = None
) -> int | None:
    """Request `share` of the `size` units of a lock; return the fencing token, or 0 if queued.

    The options are `value`, which everyone can read; `together`, for a barrier; and `wait`, which
    if false returns None instead of waiting. Repeating the command with the same `place` changes
    nothing.
    """
    key = checks.place_key(name, place)
    checks.owner(state, lease, Owned("place", key))
    if (known := state.places.get(key)) is not None:
        return known.token
    given = checks.options(options, "value", "together", "wait")
    together, value = bool(given.get("together")), checks.value(state, given.get("value"))
    checks.whole("size", size, 1)
    checks.whole("share", share, 1, 1 if together else size)
    line = state.locks.get(name)
    if line is not None and (line.size, line.together) != (size, together):
        kind = "a barrier" if line.together else "a lock"
        raise CommandError("other-size", f"{name} is in use as {kind} of size {line.size}")
    token = state.revision if line is None and not together else 0
    row = PlaceRow(name, lease, share, size, together, value, state.revision, token, token)
    state.places.put(key, row)
    return token or _stand_in_line(state, name, key, given.get("wait", True))


def _stand_in_line(state: Tables, name: str, key: str, may_wait: bool) -> int | None:
    grant(state, name)
    if token := state.places[key].token:
        return token
    if not may_wait:
        state.places.put(key, None)
        return None
    state.bound("waiting", len(state.locks[name].waiting))
    return 0


def is_behind_others(state: Tables, name: Any = None, *words: Any) -> bool:
    """Return whether an `acquire` with these arguments would queue behind another waiter."""
    line = state.locks.get(name) if type(name) is str else None
    options = words[3] if len(words) > 3 else None
    may_wait = type(options) is not dict or options.get("wait", True)
    return bool(line is not None and line.waiting and not line.together and may_wait)


def _first_fits(state: Tables, line: LockLine) -> bool:
    return bool(line.waiting) and line.shares + state.places[line.waiting[0][1]].share <= line.size


def may_grant(state: Tables, name: str) -> bool:
    """Return whether the lock `name` can be granted to its first waiter now.

    A barrier also needs all its parties to be waiting, and none to remain from the last round.
    """
    line = state.locks.get(name)
    if line is None or (line.together and (line.holders or len(line.waiting) < line.size)):
        return False
    return _first_fits(state, line)


def grant(state: Tables, name: str) -> bool:
    """Grant the lock to waiters while they fit. Return False if some are left to a later entry.

    Waiters are served in strict order, so writers do not starve. All parties of a barrier are
    admitted in the same entry.
    """
    if not may_grant(state, name):
        return True
    line = state.locks[name]
    while _first_fits(state, line):
        if state.is_spent and not (line.together and line.holders):
            return False
        state.admit_first(line)
    return True


def release(state: Tables, lease: int, name: str, place: bytes) -> bool:
    """Release or withdraw the request with the id `place`; return whether it held the lock.

    A request that belongs to another lease is left alone.
    """
    key = checks.place_key(name, place)
    row = state.places.get(key)
    if row is None or row.lease != lease:
        return False
    state.places.put(key, None)
    return bool(row.token)


def tell(state: Tables, lease: int, name: str, place: bytes, value: object) -> bool:
    """Replace the value that the request with the id `place` publishes as a lock's holder.

    Returns False, and changes nothing, unless that request holds the lock under `lease`.
    """
    key = checks.place_key(name, place)
    row = state.places.get(key)
    if row is None or row.lease != lease or not row.token:
        return False
    state.places.put(key, replace(row, value=checks.value(state, value), mark=state.revision))
    return True


def held(state: Tables, name: str, token: int, place: bytes | None = None) -> bool:
    """Return whether the lock `name` is held with the fencing token `token`.

    If `place` is given, the holder must be the request with that id.
    """
    checks.whole("token", token, 1)
    if place is not None:
        # Shares that are granted in the same entry have the same token.
        return token_of(state, name, place) == token
    line = state.locks.get(checks.name(name))
    return line is not None and token in line.tokens


def token_of(state: Tables, name: str, place: bytes) -> int | None:
    """Return the fencing token of the lock request with the id `place`.

    The answer is 0 while the request is queued, and None if it is unknown. A waiting query is
    answered once it is not 0.
    """
    row = state.places.get(checks.place_key(name, place))
    return None if row is None else row.token


def awaited_place(state: Tables, name: str, place: bytes) -> list[str]:
    """Return the topics that the query for a lock request's token must wait for, or [] for none.

    Each waiting request has its own topic, so that a release wakes only the new holders.
    """
    return ["place " + checks.place_key(name, place)] if token_of(state, name, place) == 0 else []


def _holding(state: Tables, name: str) -> list[PlaceRow]:
    line = state.locks.get(checks.name(name))
    return [] if line is None else sorted(line.holders.values(), key=attrgetter("asked"))


def _mark(state: Tables, name: str) -> int:
    line = state.locks.get(checks.name(name))
    return max(map(attrgetter("mark"), line.holders.values()), default=0) if line else 0


def holders(state: Tables, name: str, mark: int | None = None, seen: int = 0) -> list[Any]:
    """Return a lock's holders, as `[mark, [[token, value], ...], waiting, revision]`.

    `waiting` is the number of queued requests, and `revision` the state's current revision.

    `mark` is the revision of the last grant or `tell`, or 0 if nobody holds the lock. The query
    waits until the mark differs from the given one, and the revision is at least `seen`.
    """
    checks.whole("mark", mark or 0)
    checks.whole("seen", seen)
    rows = _holding(state, name)
    return [
        _mark(state, name),
        values.page(checks.PAGE_ROWS, ([row.token, row.value] for row in rows), 1),
        len(state.locks[name].waiting) if name in state.locks else 0,
        state.head.revision,
    ]


def awaited_holders(state: Tables, name: str, mark: int | None = None, seen: int = 0) -> list[str]:
    """Return the topics that the query `holders` must wait for, or [] if it can be answered now.

    It waits while this node is behind the revision `seen`, or the lock's mark still equals `mark`.
    """
    if state.head.revision < seen:
        return [ANY_REVISION]
    return ["holders " + name] if _mark(state, name) == mark else []


def listed(state: Tables, limit: int, after: str = "") -> list[list[Any]]:
    """Return up to `limit` rows `[name, size, tokens, leases, waiting]`, after the name `after`.

    `tokens` and `leases` are lists with an item for each holder. `waiting` counts the queued
    requests.
    """

    def describe(name: str) -> list[Any]:
        line, rows = state.locks[name], _holding(state, name)
        tokens, leases = [row.token for row in rows], [row.lease for row in rows]
        return [name, line.size, tokens, leases, len(line.waiting)]

    checks.name(after, 0)
    return checks.page(limit, map(describe, state.lock_names.after(after)))
