"""A client for scripts and programs without Twisted: each call waits for its answer.

    with BlockingClient(["127.0.0.1:8001", "127.0.0.1:8002"]) as client:
        client.write(["set", "a", 1])

`BlockingClient` does not import Twisted. `BlockingCoordination` does, when it is first used.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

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


def _load(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module 'raft.blocking' has no attribute {name!r}")
    return getattr(importlib.import_module("raft.coordination.blocking"), name)


if not TYPE_CHECKING:
    __getattr__ = _load


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
