"""Steps of a membership change on one server."""

from __future__ import annotations

from raft.core.configuration import Configuration
from raft.core.events import (
    ChangeConfiguration,
)
from raft.core.messages import (
    AppendEntriesResult,
)
from raft.core.outputs import (
    Outputs,
    Role,
)
from raft.core.server import Server
from tests.core.cluster import (
    configuration,
    hear,
    leader,
    save,
    step,
)


def change(server: Server, voters: str, learners: str = "", **keywords: object) -> Outputs:
    """Ask `server` to make those the members."""
    members = configuration(voters, learners).members
    return step(server, ChangeConfiguration(7, members, **keywords))


def answer(server: Server, peer: str, match: int | None = None) -> Outputs:
    """Let `peer` say that it holds everything, or that much."""
    last = server.log.last_index if match is None else match
    sequence = server.state.sequence
    return hear(server, peer, AppendEntriesResult(server.current_term, True, last, sequence, last))


def ready(id: str = "a", members: Configuration | None = None, **keywords: object) -> Server:
    """Return a leader of term 2 with all its log, [1, 2], committed and on every peer."""
    server = leader(id, members=members or configuration(), **keywords)
    for peer in server.peers:
        answer(server, peer)
    return server


def settle(server: Server, *silent: str) -> list[Configuration]:
    """Let all but the `silent` save and answer until nothing is new; return what was appended."""
    begin = server.log.configuration_index
    for _ in range(12):
        save(server)
        for peer in list(getattr(server.state, "progress", {})):
            if server.role is Role.LEADER and peer in server.state.progress and peer not in silent:
                answer(server, peer)
    return [each for index, each in server.log.configurations if index > begin]
