"""Bugs of keepalives, to be injected into the real core [RULES E10]."""

from __future__ import annotations

import math
from collections.abc import Callable

import pytest

from raft.core import failover, keepalives
from raft.core.messages import KeepAlive
from raft.core.progress import Progress
from raft.core.roles import Leader
from raft.core.server import Server
from tests.simulation import planted_nodes
from tests.simulation.planted import injected


def trusting(patch: pytest.MonkeyPatch, trust: Callable[[Server, Leader, Progress], None]) -> None:
    """Let a leader also call `trust` for each keepalive of a follower."""
    receive = keepalives.receive

    def received(server: Server, sender: str, keepalive: KeepAlive) -> None:
        receive(server, sender, keepalive)
        leader, is_current = server.state, keepalive.term == server.current_term
        if isinstance(leader, Leader) and is_current and sender in leader.progress:
            trust(server, leader, leader.progress[sender])

    patch.setattr(keepalives, "receive", received)


@injected("R9", "I18")
def a_keepalive_extends_the_lease(patch: pytest.MonkeyPatch) -> None:
    """It may have waited in the leader's socket for the whole of a slow call."""
    trusting(patch, lambda server, _, progress: setattr(progress, "answered_since", server.now))


@injected("I8", "I10")
def a_keepalive_acknowledges_what_was_sent(patch: pytest.MonkeyPatch) -> None:
    """A busy follower has not even read the entries."""
    trusting(patch, lambda _, leader, each: each.matched(each.next_index - 1, leader.sequence))


@injected("L1", "L2")
def keepalives_never_end(patch: pytest.MonkeyPatch) -> None:
    """A leader that is stuck in a call is never replaced."""
    due = keepalives.due
    patch.setattr(keepalives, "due", lambda server, _: due(server, 0.0))


@injected("L4")
def a_busy_follower_counts_as_dead(patch: pytest.MonkeyPatch) -> None:
    """The leader steps down while its followers apply the slow command."""
    patch.setattr(Progress, "alive_at", property(lambda progress: progress.heard_at))


@planted_nodes.injected("R9", "I18", where=lambda swarm: swarm.slow_calls and swarm.lease_share)
def a_keepalive_on_the_wire_extends_the_lease(patch: pytest.MonkeyPatch) -> None:
    """The same in whole nodes."""
    a_keepalive_extends_the_lease(patch)


@injected("R9", "I18")
def a_suspicion_ends_the_promise(patch: pytest.MonkeyPatch) -> None:
    """A leader that is taken for down may live, and read by its lease [RULES E12]."""
    peer_down = failover.peer_down

    def forgetting(server: Server, peer: str, has_backlog: bool) -> None:
        if peer == server.leader_id:
            server.heard_at = -math.inf
        peer_down(server, peer, has_backlog)

    patch.setattr(failover, "peer_down", forgetting)
