"""Leaders that replicate, and their followers' answers."""

from __future__ import annotations

from raft.core.events import Propose
from raft.core.messages import (
    AppendEntriesResult,
)
from raft.core.outputs import (
    Outputs,
)
from raft.core.progress import ReplicationState
from raft.core.server import Server
from tests.core.cluster import (
    ENTRY_BYTES,
    TIMEOUT,
    hear,
    leader,
    step,
)


def yes(
    server: Server, match: int, received: int | None = None, sequence: int | None = None
) -> AppendEntriesResult:
    """Return a follower's success, by default to the leader's last message."""
    return AppendEntriesResult(
        server.current_term,
        True,
        match,
        server.state.sequence if sequence is None else sequence,
        match if received is None else received,
        promise_seconds=TIMEOUT,
    )


def no(
    server: Server, asked: int, last: int, hint: tuple[int, int], sequence: int | None = None
) -> AppendEntriesResult:
    """Return a follower's refusal of the entry `asked`."""
    return AppendEntriesResult(
        server.current_term,
        False,
        asked,
        server.state.sequence if sequence is None else sequence,
        last,
        *hint,
        TIMEOUT,
    )


def propose(server: Server, count: int = 1, request: int = 1) -> Outputs:
    return step(server, Propose(request, count, count * ENTRY_BYTES))


def replicating(**keywords: object) -> Server:
    """Return a leader of term 2 whose followers have its whole log, [1, 2]."""
    server = leader("a", **keywords)
    for peer in server.peers:
        hear(server, peer, yes(server, 2))
    return server


def pace(server: Server, peer: str = "b") -> ReplicationState:
    return server.state.progress[peer].state
