"""Translates the core's refusals into the errors that callers receive."""

from __future__ import annotations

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


def elsewhere(server: Server) -> str:
    """Return the client address of a member if `server` has been removed, and "" otherwise.

    A removed node hears from no leader, so it redirects its callers to the remaining members. The
    choice rotates every second, because one of them may be down.
    """
    configuration = server.configuration
    if server.id in configuration.ids:
        return ""
    near = sorted(each.client_address for each in configuration.members if each.client_address)
    return near[int(server.now) % len(near)] if near else ""


def refusal(server: Server, reason: Refusal) -> RaftError:
    """Return the error that the callers of `server` get for the core's `reason`."""
    match reason:
        case Refusal.NOT_LEADER | Refusal.NO_LEADER | Refusal.LOST_LEADERSHIP:
            leader = server.leader_id
            if leader is None or leader == server.id:
                address = elsewhere(server)
                return NotLeader(None, address) if address else ElectionInProgress()
            member = server.configuration.member(leader)
            return NotLeader(leader, member.client_address if member else None)
        case Refusal.OVERLOADED:
            return Overloaded("the size of the uncommitted entries exceeds the limit")
        case Refusal.TRANSFER_IN_PROGRESS:
            return NotAppended("the leadership is being transferred")
        case Refusal.NOT_A_VOTER:
            return BadConfiguration("the target is no voter of this cluster")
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
