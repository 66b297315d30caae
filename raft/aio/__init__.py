"""The client and the coordination recipes for asyncio programs, on any event loop.

For example::

    async with AsyncClient(addresses) as client, AsyncCoordination(client) as coordination:
        async with coordination.lock("report") as hold:
            ...

The classes have the same methods as `raft.RaftClient` and `raft.coordination`. A method that
returns a Deferred there is a coroutine here, and cancelling a task cancels its request. The
connections live in one background thread, which keeps renewing leases even while the loop is
blocked.

`AsyncNode` runs a node of the cluster on the program's own loop.
"""

from typing import TYPE_CHECKING

from raft.add_ons import export_lazily
from raft.aio.client import AsyncClient
from raft.aio.node import AsyncNode

if TYPE_CHECKING:
    from raft.coordination.aio import (
        AsyncCoordination,
        AsyncCounter,
        AsyncElection,
        AsyncHold,
        AsyncItem,
        AsyncLease,
        AsyncLock,
        AsyncQueue,
        AsyncSuccession,
        AsyncWatch,
    )

__all__ = [
    "AsyncClient",
    "AsyncCoordination",
    "AsyncCounter",
    "AsyncElection",
    "AsyncHold",
    "AsyncItem",
    "AsyncLease",
    "AsyncLock",
    "AsyncNode",
    "AsyncQueue",
    "AsyncSuccession",
    "AsyncWatch",
]

export_lazily(globals(), "raft.coordination.aio")
