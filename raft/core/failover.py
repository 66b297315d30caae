"""Fast failover: followers replace a crashed leader without waiting for a timeout [RULES E12].

A host whose process has died closes that process's connections and refuses new ones. A follower
that sees both forgets its leader, and so grants pre-votes. If it is wrong, the others still hear
the leader and refuse its pre-vote, so nothing changes. Safety never depends on this evidence.

The voters campaign in the order of their ids, a tenth of a timeout apart, so that they do not split
the vote. One that refuses a pre-vote because its own log is longer moves up in that order.

The rules kept here; T is the shortest election timeout:

E12  A follower whose leader is known to be down forgets that leader, and asks for pre-votes in its
    turn. With leader leases it first keeps its promise, for T after it has last heard the leader.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raft.core import elections, founding
from raft.core.messages import PreVote
from raft.core.roles import PreCandidate

if TYPE_CHECKING:
    from raft.core.server import Server

FIRST_SHARE: Final = 0.005
"""The part of an election timeout that the first voter waits, so that the others can notice too."""
TURN_SHARE: Final = 0.1
"""The part of an election timeout between the turns of two voters."""


def peer_down(server: Server, peer: str) -> None:
    """Forget the leader if it is `peer`, and plan this server's turn."""
    options = server.options
    # Without both options, one mistaken follower could depose a living leader.
    if peer == server.leader_id != server.id and options.pre_vote and options.check_quorum:
        server.become_follower(None)
        server.crashed_leader = peer
        _plan_turn(server, after="")


def pre_vote_answered(server: Server, sender: str, request: PreVote, granted: bool) -> None:
    """Give way to a voter that this server would elect, or else take the turn after it."""
    log = server.log
    is_equal = (request.last_log_index, request.last_log_term) == (log.last_index, log.last_term)
    if not granted:
        if not server.would_elect(request.last_log_index, request.last_log_term):
            _plan_turn(server, after=sender)
    # Of two equal servers that have both asked, only the second gives way.
    elif not (isinstance(server.state, PreCandidate) and is_equal and server.id < sender):
        server.become_follower(None)
        elections.reset_timer(server)


def _plan_turn(server: Server, after: str) -> None:
    """Campaign after the voters whose ids follow `after`, in a circle, and precede this one's."""
    if not server.may_campaign:
        return
    voters = server.configuration.ids - {server.crashed_leader, after}
    order = sorted(
        (id for id in voters | {server.id} if id == server.id or server.configuration.is_voter(id)),
        key=lambda id: (id < after, id),
    )
    timeout = server.options.election_timeout_seconds
    begin = max(server.now, founding.waits_until(server))
    if server.options.clock_drift_bound:
        begin = max(begin, server.heard_at + timeout)
    turn_at = begin + timeout * (FIRST_SHARE + TURN_SHARE * order.index(server.id))
    server.election_deadline = min(server.election_deadline, turn_at)
