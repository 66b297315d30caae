"""Leadership transfer (dissertation 3.10) [RULES M10]."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from raft.core import elections
from raft.core.messages import TimeoutNow
from raft.core.outputs import Refusal, TransferEnded
from raft.core.progress import ReplicationState
from raft.core.roles import Leader, LeadershipTransfer

if TYPE_CHECKING:
    from raft.core.server import Server


def begin(server: Server, target: str | None, request: int = 0) -> None:
    """Begin a leadership transfer, if this server is the leader and `target` is a voter.

    If `target` is None, the most up-to-date other voter is chosen. A refusal, which includes
    another transfer being in progress, is reported as `TransferEnded`.
    """
    leader = server.state
    if not isinstance(leader, Leader):
        reason = Refusal.NOT_LEADER if server.leader_id else Refusal.NO_LEADER
        server.pending.changes.append(TransferEnded(reason, request))
        return
    if leader.transfer is not None:
        server.pending.changes.append(TransferEnded(Refusal.TRANSFER_IN_PROGRESS, request))
        return
    if target is None:
        target = best_voter(leader, _preferred(server, leader))
    if target not in leader.progress or target not in server.configuration.voters:
        server.pending.changes.append(TransferEnded(Refusal.NOT_A_VOTER, request))
        return
    deadline = server.now + server.options.election_timeout_seconds
    leader.transfer = LeadershipTransfer(target, deadline, request=request)


def _preferred(server: Server, leader: Leader) -> Iterable[str]:
    """Return the other voters, or of those that have all committed entries the preferred ones."""
    voters = leader.progress.keys() & server.configuration.voters
    current = [id for id in voters if leader.progress[id].match_index >= server.commit_index]
    highest = max((server.priorities.get(id, 0) for id in current), default=0)
    return [id for id in current if server.priorities.get(id, 0) == highest] or voters


def best_voter(leader: Leader, voters: Iterable[str]) -> str:
    """Return the one of `voters` with the highest match index, then the latest contact, or ""."""
    return max(
        voters,
        key=lambda peer: (leader.progress[peer].match_index, leader.progress[peer].heard_at, peer),
        default="",
    )


def advance(server: Server) -> None:
    """Send TimeoutNow once the target has all entries; give up after an election timeout."""
    leader = server.state
    if not isinstance(leader, Leader) or leader.transfer is None:
        return
    transfer = leader.transfer
    # The target stays a member: no configuration is appended during a transfer.
    progress = leader.progress[transfer.target]
    if progress.state is ReplicationState.QUARANTINED or server.now >= transfer.deadline:
        abandon(server)
    elif not transfer.sent and progress.match_index == server.log.last_index:
        transfer.sent = True
        leader.lease_given_up = True
        server.send(transfer.target, TimeoutNow(server.current_term))


def abandon(server: Server) -> None:
    """End the transfer in progress, if any, so that proposals are accepted again."""
    if isinstance(server.state, Leader) and server.state.transfer is not None:
        ended = TransferEnded(None, server.state.transfer.request)
        server.state.transfer = None
        server.pending.changes.append(ended)


def timeout_now(server: Server, sender: str, message: TimeoutNow) -> None:
    """Campaign immediately, without a pre-vote, at the request of this term's leader.

    The request is ignored by a server that is not a voter in its own configuration [RULES E8], by
    one that is repairing its log [RULES D1], and by the leader itself.
    """
    if (
        message.term == server.current_term
        and server.is_voter
        and not server.is_repairing
        and server.leader_id in (None, sender)
    ):
        elections.become_candidate(server, leadership_transfer=True)
