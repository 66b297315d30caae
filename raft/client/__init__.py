"""The cluster client: `RaftClient` finds the leader, follows it, and retries its requests.

`search`, `route`, `cluster_requests`, `backups`, `results` and `checks` hold the logic that all
clients share, and do not import Twisted. The other modules belong to `RaftClient`: `session` opens
and renews its session, `connections` and `probes` maintain its connections, and `read_balancing`
spreads reads over the members. The queues that batch the requests of a reactor turn and make writes
exactly-once are in `raft.batching`.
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
