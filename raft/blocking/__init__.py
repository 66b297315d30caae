"""A client for scripts and programs without Twisted: each call waits for its answer.

    with BlockingClient(["127.0.0.1:8001", "127.0.0.1:8002"]) as client:
        client.write(["set", "a", 1])

`BlockingClient` imports no Twisted. `BlockingCoordination` does, when it is first used.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raft.blocking.client import BlockingClient

if TYPE_CHECKING:
    from raft.blocking.coordination import BlockingCoordination

__all__ = ["BlockingClient", "BlockingCoordination"]


def __getattr__(name: str) -> object:
    if name != "BlockingCoordination":
        raise AttributeError(f"module 'raft.blocking' has no attribute {name!r}")
    from raft.blocking.coordination import BlockingCoordination

    return BlockingCoordination
