"""Keepalives, which show that a server is busy in its state machine, not dead [RULES E10, E11].

The core and the state machine share one thread, so a server takes no step during a slow call.
Meanwhile another thread calls `due` to learn which messages to send.

This module enforces these rules:

E10  A server that is in one call of its state machine sends keepalives, for a bounded time. A
    keepalive only postpones elections and step-downs. It acknowledges nothing, confirms no read
    and extends no leader lease.
E11  A server that was in contact with its leader, or its quorum, when a slow call began gets half a
    timeout after the call to read the messages that have arrived meanwhile.
E13  Before a call during which it may be unable to send anything, a leader can ask its followers to
    wait longer. That lasts until its next message, and only postpones their elections.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from raft.core import replication
from raft.core.messages import KeepAlive
from raft.core.outputs import Send
from raft.core.progress import QUARANTINED
from raft.core.roles import Follower, Leader

if TYPE_CHECKING:
    from raft.core.server import Server


def due(server: Server, busy_seconds: float, wait_seconds: float = 0.0) -> list[Send]:
    """Return the keepalives to send during a call that has not progressed for `busy_seconds`.

    This changes no state. No keepalives are sent after `busy_timeout_seconds`, so that a stuck
    leader is replaced, nor while they would reveal a term that is not saved yet [RULES E1]. A
    leader's keepalives ask for `wait_seconds` of additional time [RULES E13].
    """
    if busy_seconds >= server.options.busy_timeout_seconds:
        return []
    if server.hard_state_ticket > server.saved_ticket:
        return []
    state = server.state
    if isinstance(state, Leader):
        keepalive = KeepAlive(server.current_term, True, wait_seconds)
        return [
            Send(peer, keepalive)
            for peer, progress in state.progress.items()
            if progress.state is not QUARANTINED
        ]
    # A voter may become busy before the first message from the leader that it has elected.
    leader = server.leader_id or server.voted_for
    if leader is None or leader == server.id:
        return []
    return [Send(leader, KeepAlive(server.current_term, leads=False))]


def receive(server: Server, sender: str, keepalive: KeepAlive) -> None:
    """Postpone the election or the step-down that the silence of `sender` would cause.

    A leader's keepalive is answered with a keepalive, so that after its slow call the leader finds
    that its quorum is alive, or learns of a newer term [RULES E4].
    """
    state, is_current = server.state, keepalive.term == server.current_term
    if keepalive.leads:
        if is_current:
            replication.hear_leader(server, sender, sequence=0)
            server.election_deadline += keepalive.wait_seconds
        server.send(sender, KeepAlive(server.current_term, leads=False))
    elif is_current and isinstance(state, Leader) and sender in state.progress:
        state.progress[sender].keepalive_at = server.now


def resume(server: Server, began_at: float, progress_seconds: float = 0.0) -> None:
    """Postpone timeouts, so that the server can read what arrived during a slow call [RULES E11].

    The call into the state machine began at `began_at`. One that made no progress for
    `busy_timeout_seconds` gets no grace period.

    A large message, or a reconnection, takes several reactor turns. The grace period is given only
    if there was contact before the call, so a series of calls cannot postpone a timeout for ever.
    """
    options, state = server.options, server.state
    if server.now - began_at - progress_seconds >= options.busy_timeout_seconds:
        return
    if isinstance(state, Leader):
        if began_at - _quorum_alive_at(server, state) < options.election_timeout_seconds:
            state.grace_until = server.now + options.election_timeout_seconds / 2
    elif isinstance(state, Follower) and began_at - server.heard_at < server.election_wait_seconds:
        grace_until = server.now + server.election_wait_seconds / 2
        server.election_deadline = max(server.election_deadline, grace_until)


def postpones_step_down(server: Server, leader: Leader) -> bool:
    """Return whether a leader that lacks answers from a quorum should keep leading for now.

    It should if a quorum has sent an answer or a keepalive within the election timeout, or if the
    grace period after the leader's own slow state machine call has not ended.
    """
    silent_seconds = server.now - _quorum_alive_at(server, leader)
    return (
        silent_seconds < server.options.election_timeout_seconds or server.now < leader.grace_until
    )


def _quorum_alive_at(server: Server, leader: Leader) -> float:
    """Return the latest time at or after which each server of some quorum was known alive.

    A follower is known alive when its answer or keepalive arrives. The leader itself counts as
    alive now, and a quarantined follower never counts.
    """
    alive_at = {server.id: server.now}
    for peer, progress in leader.progress.items():
        alive_at[peer] = -math.inf if progress.state is QUARANTINED else progress.alive_at
    return server.configuration.agreed(alive_at.__getitem__)
