"""One caller that uses the Twisted, the blocking and the asyncio client in turn."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.aio import AsyncClient
from raft.blocking import BlockingClient
from raft.client import RaftClient
from raft.client.recording import HistoryWriter


class RotatingClient:
    """Sends each call through the next of the three clients, and records all in one history.

    Each client has a session of its own, so a write with an unknown outcome may be applied after
    a later one.
    """

    def __init__(
        self,
        make: Callable[..., RaftClient],
        addresses: Sequence[str],
        record: Path | None = None,
        **options: Any,
    ) -> None:
        """`make` returns the Twisted client; the others connect to `addresses`."""
        self._twisted = make(**options)
        self._blocking = BlockingClient(addresses, **options)
        self._asyncio = AsyncClient(addresses, **options)
        self._thread = ThreadPoolExecutor(1, "raft chaos client")
        self._loop = asyncio.Runner()
        self._recording = None if record is None else HistoryWriter(record)
        self._clients = cycle((self._twisted, self._blocking, self._asyncio))

    def write(self, command: object, timeout: float) -> Deferred[Any]:
        """See `RaftClient.write`."""
        answer: Deferred[Any] = Deferred()
        # The history must have the call before another thread can send it.
        if self._recording is not None:
            self._recording.command(command, answer)
        return self._call(answer, lambda client: client.write(command, timeout))

    def read(self, query: object, timeout: float, *, consistency: str = "") -> Deferred[Any]:
        """See `RaftClient.read`."""
        answer: Deferred[Any] = Deferred()
        if self._recording is not None:
            self._recording.query(query, answer, consistency)
        return self._call(answer, lambda each: each.read(query, timeout, consistency=consistency))

    async def close(self) -> None:
        """Close the clients, their thread and the history."""
        await self._twisted.close()
        await self._in_thread(self._blocking.close)
        await self._in_thread(lambda: self._loop.run(self._asyncio.close()))
        await self._in_thread(self._loop.close)
        self._thread.shutdown()
        if self._recording is not None:
            self._recording.close()

    def _call(self, answer: Deferred[Any], method: Callable[[Any], Any]) -> Deferred[Any]:
        client = next(self._clients)
        if client is self._twisted:
            begun = method(client)
        elif client is self._blocking:
            begun = self._in_thread(partial(method, client))
        else:
            begun = self._in_thread(lambda: self._loop.run(method(client)))
        begun.chainDeferred(answer)
        return answer

    def _in_thread(self, function: Callable[[], object]) -> Deferred[Any]:
        ended: Deferred[Any] = Deferred()

        def run() -> None:
            try:
                outcome = function()
            except Exception:
                outcome = Failure()
            self._twisted.reactor.callFromThread(ended.callback, outcome)

        self._thread.submit(run)
        return ended
