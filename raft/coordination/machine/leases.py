"""Client leases. Ending one late is safe, but ending it before its owner expects is not."""

from __future__ import annotations

from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from raft.coordination.machine import checks, keys, queues
from raft.coordination.machine.rows import LeaseRow
from raft.coordination.machine.state import Tables
from raft.errors import CommandError

LONGEST_TTL: Final = 86_400
MOST_RENEWED: Final = 1000


def begin(state: Tables, ttl: float, owner: str = "") -> int:
    """Open a lease of 1 second to 1 day, and return its id. `owner` is a label for operators."""
    ttl = checks.seconds("ttl", ttl, 1, LONGEST_TTL)
    state.leases.put(state.revision, LeaseRow(ttl, state.time + ttl, checks.name(owner, 0)))
    return state.revision


def renew(state: Tables, leases: Any) -> list[bool]:
    """Renew up to 1,000 leases for their ttl, and return for each whether it was renewed."""
    if type(leases) is not list or len(leases) > MOST_RENEWED:
        raise CommandError("bad-command", f"expected a list of at most {MOST_RENEWED} leases")
    return [_renewed(state, checks.whole("lease", lease)) for lease in leases]


def _renewed(state: Tables, lease: int) -> bool:
    row = state.leases.get(lease)
    if row is None or row.is_revoked:
        return False
    heard = state.revision if state.version > 1 else 0
    state.leases.put(lease, replace(row, due=state.time + row.ttl, heard=heard))
    return True


def end(state: Tables, lease: int) -> bool:
    """End a lease and everything that it owns, and return whether it existed."""
    if state.leases.get(checks.whole("lease", lease)) is None:
        return False
    remove(state, lease, counts=True)
    return True


def revoke(state: Tables, lease: int, now: bool = False) -> bool:
    """Refuse all further renewals of a lease, so that it expires; return whether it existed.

    If `now` is true, the lease is ended at once instead.
    """
    row = state.leases.get(checks.whole("lease", lease))
    if row is None or now is True:
        return end(state, lease)
    state.leases.put(lease, replace(row, is_revoked=True))
    return True


def remove(state: Tables, lease: int, counts: bool) -> None:
    """Remove a lease with its keys, lock requests and requests for queue items.

    If `counts` is true, the items that it was working on may each use up an attempt.
    """
    for thing in sorted(state.owned.get(lease, ()), key=attrgetter("kind", "key")):
        if thing.kind == "key":
            keys.delete(state, thing.key)
        elif thing.kind == "place":
            state.places.put(thing.key, None)
        else:
            queues.dismiss(state, thing.key, counts)
    state.leases.put(lease, None)


def listed(state: Tables, limit: int, after: int = 0) -> list[list[Any]]:
    """Return up to `limit` rows `[lease, owner, ttl, left, owned, revoked]`, after id `after`.

    `left` is the seconds until the lease expires, and `owned` the number of its keys and requests.
    """

    def describe(id: int) -> list[Any]:
        row = state.leases[id]
        left = checks.seconds_left(state, row.due)
        return [id, row.owner, row.ttl, left, len(state.owned.get(id, ())), row.is_revoked]

    checks.whole("after", after)
    return checks.page(limit, map(describe, state.lease_ids.after(after)))
