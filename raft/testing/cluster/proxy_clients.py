"""The clients through which the proxies of `raft.objects` call a simulated cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from attrs import frozen

from raft.testing.cluster.world import STEP_SECONDS


@frozen
class BlockingCalls:
    """The calls that a `BlockingProxy` needs. Each advances the cluster's simulated time.

    `wait` raises `NeverHappened` if nothing changes, because the proxy would otherwise poll
    forever.
    """

    write: Callable[..., Any]
    read: Callable[..., Any]
    wait: Callable[[object], Any]
    _sleep: Callable[[float], None]
    _seconds: Callable[[], float]
    _timeout_seconds: float


@frozen
class AsyncCalls:
    """The calls that an `AsyncProxy` needs. Other tasks cannot run during a read or a write."""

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
        """Wait until other tasks have changed the query's answer, and return the new answer."""
        while not self.has_answer(query):
            await asyncio.sleep(STEP_SECONDS)
        return self.blocking.read(query)

    @property
    def _timeout_seconds(self) -> float:
        return self.blocking._timeout_seconds

    def _seconds(self) -> float:
        return self.blocking._seconds()

    async def _sleep(self, seconds: float) -> None:
        self.blocking._sleep(seconds)
