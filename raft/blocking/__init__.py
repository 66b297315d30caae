"""A client for scripts and programs without Twisted: each call waits for its answer.

    with BlockingClient(["127.0.0.1:8001", "127.0.0.1:8002"]) as client:
        client.write(["set", "a", 1])

`BlockingClient` does not import Twisted. `BlockingCoordination` does, when it is first used.
"""

from typing import TYPE_CHECKING

from raft.add_ons import export_lazily
from raft.blocking.client import BlockingClient

if TYPE_CHECKING:
    from raft.coordination.blocking import (
        BlockingCoordination,
        BlockingCounter,
        BlockingElection,
        BlockingHold,
        BlockingItem,
        BlockingLease,
        BlockingLock,
        BlockingQueue,
        BlockingSuccession,
        BlockingWatch,
    )

__all__ = [
    "BlockingClient",
    "BlockingCoordination",
    "BlockingCounter",
    "BlockingElection",
    "BlockingHold",
    "BlockingItem",
    "BlockingLease",
    "BlockingLock",
    "BlockingQueue",
    "BlockingSuccession",
    "BlockingWatch",
]

export_lazily(globals(), "raft.coordination.blocking")
