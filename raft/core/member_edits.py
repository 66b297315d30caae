"""Functions that compute a new member list from the current one and a requested change.

They are pure, and both nodes and clients use them. Addresses that are not given are unchanged.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from attrs import evolve

from raft.core.configuration import Member
from raft.errors import BadConfiguration, NotFound

Members = tuple[Member, ...]

CONNECT_SECONDS: Final = 3.0
"""How long a member that is added again gets to connect, before a refusal of it is reported."""


def merged(members: Members, given: Iterable[Member]) -> Members:
    """Return `members` with those `given` added or updated; none is removed.

    An update keeps the addresses and the incarnation that it leaves empty, but always sets `voter`.
    """
    wanted = {member.id: member for member in members}
    for member in given:
        known = wanted.get(member.id)
        wanted[member.id] = _updated(known, member) if known else member
    return tuple(wanted.values())


def exactly(members: Members, given: Iterable[Member]) -> Members:
    """Return only the members `given`, with their empty fields filled in from `members`."""
    known = {member.id: member for member in members}
    return tuple(
        _updated(known[member.id], member) if member.id in known else member for member in given
    )


def with_learner(members: Members, learner: Member) -> Members:
    """Return `members` with `learner` added as a non-voting member.

    Raises:
        BadConfiguration: it is already a voter, and would silently lose its vote.
    """
    if any(member.id == learner.id and member.voter for member in members):
        raise BadConfiguration(f"{learner.id!r} is a voter already")
    return merged(members, [evolve(learner, voter=False)])


def promoted(members: Members, id: str) -> Members:
    """Return `members` with `id` as a voter.

    Raises:
        NotFound: `id` is not a member.
    """
    return merged(members, [evolve(_found(members, id), voter=True)])


def without(members: Members, id: str) -> Members:
    """Return `members` without `id`.

    Raises:
        NotFound: `id` is not a member.
    """
    gone = _found(members, id)
    return tuple(member for member in members if member is not gone)


def replaced(members: Members, old: str, new: Member) -> Members:
    """Return `members` with `old` replaced by `new`, which is a voter if `old` was.

    Raises:
        NotFound: `old` is not a member.
        BadConfiguration: `new` has the same id.
    """
    gone = _found(members, old)
    if new.id == old:
        raise BadConfiguration(
            f"{old!r} cannot replace itself: an id can be reused only after its removal; "
            "remove it and then add it, or give the new node another id"
        )
    return merged(without(members, old), [evolve(new, voter=gone.voter)])


def updated_ids(members: Members, edited: Members) -> list[str]:
    """Return the ids of those `members` that one of these functions was given again."""
    known = {member.id: member for member in members}
    # The functions return every other member as the same object.
    return [each.id for each in edited if known.get(each.id, each) is not each]


def still_refused(id: str, refusal: str) -> BadConfiguration:
    """Return the error for a member that was added again, but runs with another data directory."""
    return BadConfiguration(
        f"{id} is listed as a member, but the cluster refuses it ({refusal}). Remove it first, and "
        "then add it again"
    )


def _updated(known: Member, given: Member) -> Member:
    return evolve(
        given,
        incarnation=given.incarnation or known.incarnation,
        peer_address=given.peer_address or known.peer_address,
        client_address=given.client_address or known.client_address,
    )


def _found(members: Members, id: str) -> Member:
    for member in members:
        if member.id == id:
            return member
    names = ", ".join(member.id for member in members)
    raise NotFound(f"no member is called {id!r}; members are {names}")
