"""Fast failover: followers replace a crashed leader without waiting for a timeout [RULES E12].

When a process dies, its host closes its connections and refuses new ones. A follower that observes
both forgets its leader, and therefore grants pre-votes. If the follower is mistaken, the others
still hear the leader and refuse its pre-vote, so nothing changes. Safety never depends on this
evidence.

The voters campaign in the order of their priorities and then of their ids, a tenth of an election
timeout apart, to avoid a split vote. A voter that refuses a pre-vote because its own log is longer
moves up in that order. Voters with many entries to apply come after all others.

This module enforces these rules:

E12  A follower whose leader is known to be down forgets that leader, and asks for pre-votes when
    its turn comes. With leader leases, it first waits until T has passed since it last heard from
    the leader.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raft.core import bootstrap, elections, priorities
from raft.core.messages import PreVote
from raft.core.roles import PreCandidate

if TYPE_CHECKING:
    from raft.core.server import Server

FIRST_SHARE: Final = 0.005
"""The fraction of an election timeout that the first voter waits for others to notice the crash."""
TURN_SHARE: Final = 0.1
"""The fraction of an election timeout between the campaigns of two consecutive voters."""


def peer_down(server: Server, peer: str, has_backlog: bool) -> None:
    """Forget the leader if it is `peer`, and schedule this server's campaign.

    It does nothing unless both `pre_vote` and `check_quorum` are on.
    """
    options = server.options
    # Without both options, one mistaken follower could depose a healthy leader.
    if peer == server.leader_id != server.id and options.pre_vote and options.check_quorum:
        server.become_follower(None)
        server.crashed_leader = peer
        _plan_turn(server, after="", is_last=has_backlog)
        early, server.early_pre_vote = server.early_pre_vote, None
        if early is not None and server.now - early[0] < options.election_timeout_seconds:
            elections.answer_pre_vote(server, *early[1:])


def remember_pre_vote(server: Server, sender: str, request: PreVote) -> None:
    """Keep the refused pre-vote of a voter with a higher priority, to answer it again at a crash.

    A distant voter learns of the crash last. It would otherwise refuse all that come before it in
    the order, and then win the election itself [RULES E14].
    """
    early, timeout = server.early_pre_vote, server.options.election_timeout_seconds
    rival = early[1] if early is not None and server.now - early[0] < timeout else server.id
    if priorities.order_key(server, sender) < priorities.order_key(server, rival):
        server.early_pre_vote = server.now, sender, request


def pre_vote_answered(server: Server, sender: str, request: PreVote, granted: bool) -> None:
    """Adjust this server's election plans after it has answered the pre-vote of `sender`.

    After a grant, it becomes a follower and lets `sender` campaign. After a refusal because the log
    of `sender` is behind, it schedules its own campaign early.
    """
    log = server.log
    is_equal = (request.last_log_index, request.last_log_term) == (log.last_index, log.last_term)
    own, other = ((priorities.order_key(server, id), id) for id in (server.id, sender))
    if not granted:
        if not server.would_elect(request.last_log_index, request.last_log_term):
            _plan_turn(server, after=sender)
    # If two servers with equal logs are both pre-candidates, only the later in order yields.
    elif not (isinstance(server.state, PreCandidate) and is_equal and own < other):
        server.become_follower(None)
        elections.reset_timer(server)


def _plan_turn(server: Server, after: str, is_last: bool = False) -> None:
    """Schedule an early campaign, delayed by this server's rank among the voters.

    The voters are ranked by priority, and then in cyclic order of their ids after the id `after`.
    """
    if not server.may_campaign:
        return
    voters = server.configuration.ids - {server.crashed_leader, after}
    order = sorted(
        (id for id in voters | {server.id} if id == server.id or server.configuration.is_voter(id)),
        key=lambda id: (priorities.order_key(server, id), id < after, id),
    )
    timeout = server.options.election_timeout_seconds
    begin = max(server.now, bootstrap.waits_until(server))
    if server.options.clock_drift_bound:
        begin = max(begin, server.heard_at + timeout)
    rank = order.index(server.id) + (len(order) if is_last else 0)
    turn_at = begin + timeout * (FIRST_SHARE + TURN_SHARE * rank)
    server.election_deadline = min(server.election_deadline, turn_at)
