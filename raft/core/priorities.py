"""Priorities order the voters' campaigns, and have no effect on votes [RULES E14].

The node passes them in only while they differ. They may be outdated, and two servers may know
different ones. At worst, that costs a further election or a later leadership transfer.

This module enforces these rules:

E14  A voter with a higher priority campaigns earlier, after a crash as after a timeout. Every
    timeout stays between T and 2T, and no vote depends on a priority.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from raft.core.roles import PreCandidate

if TYPE_CHECKING:
    from raft.core.server import Server


def update(server: Server, priorities: Mapping[str, int]) -> None:
    """Adopt the voters' `priorities`. They apply from the leader's next message on."""
    server.priorities = priorities
    if server.may_campaign and server.leader_id not in (None, server.id):
        server.election_wait_seconds = draw_timeout(server)


def order_key(server: Server, id: str) -> int:
    """Return the key by which voter `id` sorts before those with a lower priority."""
    return -server.priorities.get(id, 0)


def give_way(server: Server, sender: str) -> None:
    """After granting a pre-vote, leave `sender` time for its election if its priority is higher.

    That time is shorter than any timeout, so a voter that cannot win does not block the others.
    """
    if order_key(server, sender) < order_key(server, server.id):
        if isinstance(server.state, PreCandidate):
            server.become_follower(None)
        until = server.now + server.options.election_timeout_seconds / 2
        server.election_deadline = max(server.election_deadline, until)


def draw_timeout(server: Server) -> float:
    """Draw an election timeout between T and 2T, from the part for this server's priority.

    Each priority among the leader's possible successors has its own part. The parts lie as far
    apart as they are long, which leaves time for a pre-vote to arrive.
    """
    share = server.rng.random()
    # After a failed election, voters with equal priorities need the whole range to avoid a tie.
    if server.id in server.priorities and not server.failed_elections:
        successors = server.priorities.keys() - {server.leader_id} | {server.id}
        levels = sorted({order_key(server, id) for id in successors if id})
        share = (2 * levels.index(order_key(server, server.id)) + share) / (2 * len(levels) - 1)
    return server.options.election_timeout_seconds * (1 + share)
