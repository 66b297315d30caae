"""Translates the core's refusals into the errors that callers receive."""

from __future__ import annotations

from raft.core.bootstrap import has_history
from raft.core.events import Standing
from raft.core.outputs import Refusal
from raft.core.server import Server
from raft.errors import (
    BadConfiguration,
    ConfigurationInProgress,
    ElectionInProgress,
    NotAppended,
    NotLeader,
    Overloaded,
    RaftError,
)
from raft.node.context import NodeContext
from raft.transport.rejections import IN_NO_CLUSTER


def elsewhere(context: NodeContext) -> str:
    """Return the client address of a member if this node has been removed, and "" otherwise.

    A removed node hears from no leader, so it redirects its callers to the remaining members. The
    choice rotates every second, because one of them may be down.
    """
    server, configuration = context.server, context.server.configuration
    if server.id in configuration.ids:
        return ""
    near = sorted(filter(None, map(context.client_address, configuration.members)))
    return near[int(server.now) % len(near)] if near else ""


def _no_leader(server: Server) -> ElectionInProgress:
    """Return the error of a node without a leader, which says so if no election would help it."""
    if not server.configuration.members:
        return ElectionInProgress(f"{server.id} {IN_NO_CLUSTER}")
    if server.standing is Standing.OUTLIVED and not has_history(server):
        return ElectionInProgress(
            f"{server.id} has lost its data, and must join the cluster again; ask another node, "
            "and see `raft status`"
        )
    return ElectionInProgress()


def refusal(context: NodeContext, reason: Refusal) -> RaftError:
    """Return the error that the callers of a node get for the core's `reason`."""
    match reason:
        case Refusal.NOT_LEADER | Refusal.NO_LEADER | Refusal.LOST_LEADERSHIP:
            server, leader = context.server, context.server.leader_id
            if leader is None or leader == server.id:
                address = elsewhere(context)
                return NotLeader(None, address) if address else _no_leader(server)
            member = server.configuration.member(leader)
            return NotLeader(leader, context.client_address(member) if member else None)
        case Refusal.OVERLOADED:
            return Overloaded("the size of the uncommitted entries exceeds the limit")
        case Refusal.TRANSFER_IN_PROGRESS:
            return NotAppended("the leadership is being transferred")
        case Refusal.NOT_A_VOTER:
            return BadConfiguration("the target is not a voter of this cluster")
        case Refusal.NOT_EMPTY:
            return BadConfiguration("this node already has a log, so it belongs to a cluster")
        case Refusal.CHANGE_IN_PROGRESS:
            return ConfigurationInProgress(
                "wait until the current membership change is done; `status` shows the members"
            )
        case Refusal.OTHER_CONFIGURATION:
            return ConfigurationInProgress(
                "the configuration has changed since the request read it"
            )
        case Refusal.NO_VOTERS:
            return BadConfiguration(
                "the members must be distinct, and one of them must vote; add another voter "
                "before you remove the last one"
            )
        case Refusal.NO_LIVE_MAJORITY:
            return BadConfiguration(
                "too few of the voters that would remain are alive; start them first, or remove "
                "those that are lost first"
            )
