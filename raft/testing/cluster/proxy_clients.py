"""The clients through which the proxies of `raft.objects` call a simulated cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from attrs import frozen

from raft.testing.cluster.world import STEP_SECONDS


@frozen
class BlockingCalls:
    """The calls that a `BlockingProxy` needs. Each lets the time of the cluster pass.

    `wait` raises `NeverHappened` if nothing changes, because the proxy would ask for ever.
    """

    write: Callable[..., Any]
    read: Callable[..., Any]
    wait: Callable[[object], Any]
    _sleep: Callable[[float], None]


@frozen
class AsyncCalls:
    """The same calls for an `AsyncProxy`. Other tasks run between them, but not within one."""

    blocking: BlockingCalls
    has_answer: Callable[[object], bool]

    async def write(self, *words: object) -> Any:
        """Apply a command."""
        await asyncio.sleep(0)
        return self.blocking.write(*words)

    async def read(self, *words: object) -> Any:
        """Answer a query."""
        await asyncio.sleep(0)
        return self.blocking.read(*words)

    async def wait(self, query: object) -> Any:
        """Answer a query once other tasks have changed its answer."""
        while not self.has_answer(query):
            await asyncio.sleep(STEP_SECONDS)
        return self.blocking.read(query)

    async def _sleep(self, seconds: float) -> None:
        self.blocking._sleep(seconds)
