"""Keepalives: a server that is busy in its state machine is not a dead server [RULES E10, E11].

The core and the state machine share one thread, so a server takes no step during a slow call.
Another thread asks `due` what to send meanwhile.

The rules kept here; T is the shortest election timeout:

E10  A server that is in one call of its state machine sends keepalives, for a bounded time. A
    keepalive only postpones elections and step-downs. It acknowledges nothing, confirms no read
    and extends no leader lease.
E11  A server that heard its leader, or its quorum, when a slow call began has half a timeout after
    the call to read what has arrived meanwhile.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from raft.core import replication
from raft.core.messages import KeepAlive
from raft.core.outputs import Send
from raft.core.progress import Pace
from raft.core.roles import Follower, Leader

if TYPE_CHECKING:
    from raft.core.server import Server


def due(server: Server, busy_seconds: float) -> list[Send]:
    """Return the keepalives of a server whose call has made no progress for `busy_seconds`.

    It changes nothing. There are none after `busy_timeout_seconds`, so that a stuck leader is
    replaced, and none that would show a term before it is saved [RULES E1].
    """
    if busy_seconds >= server.options.busy_timeout_seconds:
        return []
    if server.hard_state_ticket > server.saved_ticket:
        return []
    state = server.state
    if isinstance(state, Leader):
        keepalive = KeepAlive(server.current_term, leads=True)
        return [
            Send(peer, keepalive)
            for peer, progress in state.progress.items()
            if progress.pace is not Pace.QUARANTINED
        ]
    # A voter may become busy before the first message of the leader that it has elected.
    leader = server.leader_id or server.voted_for
    if leader is None or leader == server.id:
        return []
    return [Send(leader, KeepAlive(server.current_term, leads=False))]


def receive(server: Server, sender: str, keepalive: KeepAlive) -> None:
    """Postpone the election or the step-down that the silence of `sender` would cause.

    A leader's keepalive is answered with one, so that the leader finds its quorum alive after the
    call, or learns of a newer term [RULES E4].
    """
    state, is_current = server.state, keepalive.term == server.current_term
    if keepalive.leads:
        if is_current:
            replication.hear_leader(server, sender, sequence=0)
        server.send(sender, KeepAlive(server.current_term, leads=False))
    elif is_current and isinstance(state, Leader) and sender in state.progress:
        state.progress[sender].keepalive_at = server.now


def resume(server: Server, began_at: float, progress_seconds: float = 0.0) -> None:
    """Give a server time to read what has arrived during its slow call [RULES E11].

    A large message, or a connection that must be made again, takes several turns. Only contact
    before the call counts, so a series of calls cannot postpone a timeout for ever.
    """
    options, state = server.options, server.state
    if server.now - began_at - progress_seconds >= options.busy_timeout_seconds:
        return
    if isinstance(state, Leader):
        if began_at - _quorum_alive_at(server, state) < options.election_timeout_seconds:
            state.grace_until = server.now + options.election_timeout_seconds / 2
    elif isinstance(state, Follower) and began_at - server.heard_at < server.patience_seconds:
        grace_until = server.now + server.patience_seconds / 2
        server.election_deadline = max(server.election_deadline, grace_until)


def postpones_step_down(server: Server, leader: Leader) -> bool:
    """Tell whether slow calls, the leader's or its followers', explain a quorum's silence."""
    silent_seconds = server.now - _quorum_alive_at(server, leader)
    return (
        silent_seconds < server.options.election_timeout_seconds or server.now < leader.grace_until
    )


def _quorum_alive_at(server: Server, leader: Leader) -> float:
    """Return since when a quorum has sent an answer or a keepalive."""
    alive_at = {server.id: server.now}
    for peer, progress in leader.progress.items():
        alive_at[peer] = -math.inf if progress.pace is Pace.QUARANTINED else progress.alive_at
    return server.configuration.agreed(alive_at.__getitem__)
