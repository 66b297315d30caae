"""Servers in the steady state."""

from __future__ import annotations

from attrs import evolve

from raft.core.messages import AppendEntriesResult
from tests.core.cluster import hear, leader


def answer(server, **changes):
    last = server.log.last_index
    found = AppendEntriesResult(server.current_term, True, last, server.state.sequence, last)
    return evolve(found, **changes)


def settled():
    """Return a leader of three whose log is committed, and known to be on all of them."""
    server = leader()
    for peer in "bc":
        hear(server, peer, answer(server))
    return server
