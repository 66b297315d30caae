"""The nodes that `raft.start_node` has started, and the forms by which callers refer to them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import cast

from raft.core.configuration import Member
from raft.errors import BadConfiguration, ElectionInProgress, NoSuchNode, cause_of
from raft.node.members.checks import check_peer_address
from raft.node.service import RaftService
from raft.transport.endpoints import is_same
from raft.transport.ports import address_of

nodes: dict[str, RaftService] = {}
"""The running nodes, by name."""

_MEMBER_FORM = "Member(id, peer_address=..., client_address=...)"


class _LeaderId(str):
    """The id of a leader without a client address, which also identifies its cluster.

    An id alone would not do: it may differ from the node's name, and two clusters may share it.
    """

    cluster_id = ""


def leader_of(node: RaftService) -> str | tuple[str, str] | None:
    """Return the leader that `node` knows, in a form that `target` accepts."""
    if (id := node.leader()) is None:
        return None
    if address := node.leader_address():
        return id, address
    if id in nodes and nodes[id].id == id and _share_cluster(nodes[id], node):
        return id
    found = _LeaderId(id)
    found.cluster_id = node.identity.cluster_id
    return found


def _share_cluster(one: RaftService, other: RaftService) -> bool:
    return one.identity.cluster_id == other.identity.cluster_id


def target(peer: object) -> RaftService | str:
    """Return the node of this process that `peer` names, or the client address of a pair.

    Raises:
        ElectionInProgress: `peer` is None.
        NoSuchNode: `peer` is neither a pair nor a node of this process.
    """
    match peer:
        case None:
            raise ElectionInProgress(
                "the peer is None, which leader() returns until one is elected; ask it again"
            )
        case RaftService():
            return peer
        case _LeaderId():
            for node in _with_id(peer):
                if node.identity.cluster_id == peer.cluster_id:
                    return node
            raise NoSuchNode(
                f"the leader {peer!r} does not run in this process, and has no client address"
            )
        case str() if peer in nodes:
            return nodes[peer]
        case str():
            raise NoSuchNode(f"{peer!r}; {_running()}")
        case (id, None | ""):
            # These are the attributes of a `NotLeader` that knows no address.
            return target(id)
        case (_, str(address)):
            return address
    raise NoSuchNode(
        f"the peer is {peer!r}; give a node's name, or a pair of its id and its client address"
    )


def local(peer: object) -> RaftService:
    """Like `target`, but a pair too must belong to a node of this process."""
    found = target(peer)
    if isinstance(found, RaftService):
        return found
    id, _ = cast("tuple[str, str]", peer)
    for node in _with_id(id):
        if any(is_same(found, each) for each in _client_addresses(node)):
            return node
    raise NoSuchNode(f"{id!r} at {found} does not run in this process; {_running()}")


def _with_id(id: str) -> list[RaftService]:
    # A node is registered before it has opened its ports.
    return [node for node in nodes.values() if node.id == id and hasattr(node, "client_port")]


def _running() -> str:
    return f"running nodes: {sorted(nodes) or 'none'}"


def _client_addresses(node: RaftService) -> list[str]:
    """Return the addresses at which clients reach `node`, the one for other hosts first."""
    member = node.context.server.configuration.member(node.id)
    found = (
        node.basics.advertised_client_address,
        address_of(node.client_port) if node.client_port else "",
        member.client_address if member else "",
    )
    return list(filter(None, found))


def members_of(given: object) -> tuple[Member, ...]:
    """Convert the `members` of `set_configuration`; raise `BadConfiguration` if one is invalid."""
    if isinstance(given, str | Mapping) or not isinstance(given, Iterable):
        raise BadConfiguration(f"members is {given!r}; give a list")
    members = tuple(map(_member, given))
    for member in members:
        for node in _with_id(member.id):
            check_peer_address(member, _client_addresses(node) if node.client_port else ())
    return members


def _member(given: object) -> Member:
    if isinstance(given, Member):
        return given
    try:
        return Member(**given) if isinstance(given, Mapping) else _as_member(local(given))
    except (TypeError, NoSuchNode) as error:
        raise BadConfiguration(
            f"members: {cause_of(error)}; give the name of a node in this process, or "
            f"{_MEMBER_FORM}"
        ) from error


def _as_member(node: RaftService) -> Member:
    if not node.serves:
        raise NoSuchNode(f"{node.id!r} is not running")
    known = node.context.server.configuration.member(node.id) or Member(node.id)
    peer_address = node.identity.address or known.peer_address
    client_address = next(iter(_client_addresses(node)), "")
    if not peer_address or (node.client_port and not client_address):
        raise BadConfiguration(
            f"member {node.id!r} listens on all interfaces, so its address is not known; give "
            f"{_MEMBER_FORM}"
        )
    return Member(node.id, node.identity.incarnation, peer_address, client_address)
