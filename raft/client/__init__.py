"""The client of a cluster: `RaftClient` finds the leader, follows it, and repeats its requests.

`search`, `route`, `cluster_requests`, `backups`, `results` and `checks` hold the decisions that
all clients share; they import no Twisted. The other modules belong to `RaftClient`: `batches` and
`request_queues` gather the requests of a reactor turn, `session` and `session_writes` make writes
exactly-once, `connections` and `probes` keep connections, and `read_balancing` spreads reads.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raft.numbering import SavedSession

if TYPE_CHECKING:
    from raft.client.client import RaftClient

__all__ = ["RaftClient", "SavedSession"]


def _load(name: str) -> object:
    # `raft.blocking` uses the shared modules, and must not import Twisted with them.
    if name != "RaftClient":
        raise AttributeError(f"module 'raft.client' has no attribute {name!r}")
    from raft.client.client import RaftClient

    return RaftClient


if not TYPE_CHECKING:
    __getattr__ = _load
