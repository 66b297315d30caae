"""The client of a cluster: `RaftClient` finds the leader, follows it, and repeats its requests.

A batch (`batches`) leaves as one box. `request_queues` gather the requests of a turn into batches
and keep their order and deadlines; `session_writes` is the queue of writes within a session.
`session` opens, keeps and ends the session. `connections` keeps connections, `probes` finds those
that hang, `search` and `route` choose the next node and the pause before it, `read_balancing`
spreads reads over the members, `recording` writes histories, and `client` joins them behind the
public API.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raft.numbering import SavedSession

if TYPE_CHECKING:
    from raft.client.client import RaftClient

__all__ = ["RaftClient", "SavedSession"]


def __getattr__(name: str) -> object:
    # `raft.blocking` shares `checks` and `route`, and must not import Twisted with them.
    if name != "RaftClient":
        raise AttributeError(f"module 'raft.client' has no attribute {name!r}")
    from raft.client.client import RaftClient

    return RaftClient
