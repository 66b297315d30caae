"""Validates members before they are permanently written to the log."""

from __future__ import annotations

import re
from collections.abc import Iterable

from attrs import evolve

from raft.core.configuration import Member
from raft.errors import BadConfiguration
from raft.runtime.arguments import refuse_plain
from raft.transport.endpoints import is_same, parse_dial, tidied

NAME_BYTES = 255

_BY_KEYWORD = "give the addresses by keyword: Member(id, peer_address=..., client_address=...)"


def check_types(members: Iterable[object]) -> None:
    """Raise `BadConfiguration` if an id or an address stands for a `Member`."""
    for member in members:
        refuse_plain("a member", member, "a raft.Member")


def check_positions(members: Iterable[Member]) -> None:
    """Raise `BadConfiguration` if a member has an address in a field that is meant for none.

    Pass only new or changed members, or a wrong one that is stored would block every change.
    """
    for member in members:
        if not re.fullmatch(r"\w*", str(member.incarnation)):
            raise BadConfiguration(
                f"member {member.id!r}: incarnation is {member.incarnation!r}, which is not the "
                f"id of a data directory; {_BY_KEYWORD}"
            )
        if member.voter not in (True, False):
            raise BadConfiguration(
                f"member {member.id!r}: voter is {member.voter!r}, and must be True or False; "
                f"{_BY_KEYWORD}"
            )


def check_peer_address(member: Member, client_addresses: Iterable[str]) -> None:
    """Raise `BadConfiguration` if the member's node serves clients at its peer address."""
    if any(is_same(str(member.peer_address), each) for each in client_addresses):
        raise BadConfiguration(
            f"member {member.id!r}: peer_address is {member.peer_address!r}, where that node "
            f"listens for clients; {_BY_KEYWORD}"
        )


def check_first_members(members: tuple[Member, ...], initiator: str) -> None:
    """Check that `initiator` can bootstrap a cluster of `members`.

    Raises:
        BadConfiguration: as for `check_members`, or `initiator` is not a voter among them.
    """
    check_positions(members)
    check_members(members)
    ids = [member.id for member in members]
    if initiator not in ids:
        raise BadConfiguration(
            f"the members must include {initiator!r}, got {ids}; the node that bootstraps a "
            "cluster must be a member"
        )
    if initiator not in [member.id for member in members if member.voter]:
        raise BadConfiguration(f"{initiator!r} bootstraps the cluster, so it must be a voter")


def tidied_members(members: tuple[Member, ...]) -> tuple[Member, ...]:
    """Normalize the members' addresses so that every release can read them.

    Invalid addresses are left for `check_members` to find.
    """

    def tidy(address: str) -> str:
        return tidied(address) if isinstance(address, str) else address

    return tuple(
        evolve(
            member,
            peer_address=tidy(member.peer_address),
            client_address=tidy(member.client_address),
        )
        for member in members
    )


def check_members(members: tuple[Member, ...]) -> None:
    """Check that the members have valid, distinct ids and valid addresses.

    Raises:
        BadConfiguration: a member is invalid. The message names it and the remedy.
    """
    ids = [member.id for member in members]
    for member in members:
        if not isinstance(member.id, str) or not member.id.isprintable() or not member.id:
            raise BadConfiguration(f"a member's id is {member.id!r}; it must be printable text")
        if len(member.id.encode()) > NAME_BYTES:
            raise BadConfiguration(
                f"a member's id is {member.id[:40]!r}...; it may have {NAME_BYTES} bytes at most"
            )
        for key in ("peer_address", "client_address"):
            address = getattr(member, key)
            if key == "client_address" and not address:
                continue
            try:
                parse_dial(address)
            except (BadConfiguration, TypeError, AttributeError, ValueError) as error:
                raise BadConfiguration(
                    f"member {member.id!r}: {key} is {address!r}: {error}; write for example "
                    "tcp:10.0.0.1:7000"
                ) from error
    if len(set(ids)) != len(ids):
        raise BadConfiguration(f"the members must be distinct, got {ids}")
