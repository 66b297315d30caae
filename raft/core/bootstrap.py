"""Election rules for a server whose log holds at most the bootstrap entry [RULES M8, M9].

Such a server may be an initial member of a new cluster. It may also be an initial member of an old
cluster that has lost its data directory, while its configuration file still lists the initial
members. In that case it has forgotten its votes and entries, and the cluster is still running. A
server cannot tell these cases apart from its own directory; only its peers can
(`raft.node.members.bootstrap`). This module alone decides what it may do before and after they
answer.

Bootstrapping writes one entry in term 1, and the first leader's term is at least 2. A log whose
last term is above 1 therefore has a *history*: it holds an entry from a leader, and these rules do
not apply to it.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from raft.core import elections
from raft.core.events import SetStanding, Standing

if TYPE_CHECKING:
    from raft.core.server import Server

BOOTSTRAP_TERM: Final = 1
"""The term of the bootstrap entry. No leader ever has this term."""


def has_history(server: Server) -> bool:
    """Return whether this server's log holds, or held before it was damaged, a leader's entry."""
    return server.log.last_term > BOOTSTRAP_TERM or server.is_repairing


def is_barred(server: Server) -> bool:
    """Return whether this server must not campaign, because its cluster may exist already."""
    return server.standing is not Standing.FREE and not has_history(server)


def waits_until(server: Server) -> float:
    """Return the time until which other initial members may object to the bootstrap.

    It is minus infinity once the log has held a leader's entry.
    """
    return -math.inf if has_history(server) else server.bootstrap_until


def may_elect(server: Server, candidate: str, last_log_term: int) -> bool:
    """Return whether `candidate`, whose log ends in `last_log_term`, may get this server's vote.

    While initial members may still object, the server votes for no candidate. If its cluster has
    committed entries without it, it votes for servers that have a history, as any late initial
    member must, but not for another server without one, unless that is among the `initiators`.
    """
    if has_history(server):
        return True
    if server.excluded_index or server.standing is Standing.OUTLIVED:
        return False
    if server.now < server.bootstrap_until:
        return False
    return (
        server.standing is Standing.FREE
        or last_log_term > BOOTSTRAP_TERM
        or candidate in server.initiators
    )


def update_standing(server: Server, event: SetStanding) -> None:
    """Record what the peers have reported, and stop campaigning if this server is barred.

    A server whose log has never held a leader's entry also gets a new election deadline.
    """
    server.standing, server.initiators = event.standing, event.initiators
    server.bootstrap_until = server.now + event.wait_seconds if event.wait_seconds else -math.inf
    if has_history(server):
        # This includes a leader, whose log holds the first entry of its term.
        return
    if is_barred(server):
        server.become_follower(None)
    elections.reset_timer(server)
