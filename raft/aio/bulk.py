"""`write_many` of an `AsyncClient`: one cross-thread call for each chunk."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, TypeVar

from raft.batching.iterators import AsyncBulkWrite, BulkWriteGuard, Wait
from raft.batching.pipeline import Pipeline, require_session
from raft.bridge.remote import ClientOptions, RemoteClient
from raft.bridge.thread import Call
from raft.client import RaftClient
from raft.client.checks import checked_timeout
from raft.runtime.clock import elapsed_seconds

R = TypeVar("R")

REMEDY: Final = "await it, or iterate over it with `async for`"


class BulkClient(RemoteClient):
    """A `RemoteClient` whose next call fails after the failure of a `write_many` went unnoticed."""

    def __init__(self, endpoints: str | Iterable[str], options: ClientOptions) -> None:
        """See `RemoteClient`."""
        super().__init__(endpoints, options)
        self.bulk_guard = BulkWriteGuard(REMEDY)

    def call(
        self,
        method: Callable[[RaftClient], Awaitable[R]],
        undo: Callable[[R], object] | None = None,
    ) -> Call[R]:
        """See `Remote`."""
        if self.bulk_guard.suspects:
            self.bulk_guard.check()
        return Call(self.thread(), method, undo, False, self)


def write_many(
    remote: BulkClient, commands: Iterable[object], timeout: float | None
) -> AsyncBulkWrite:
    """Return the bulk write. The iterable and the codec run in the caller's thread."""
    remote.bulk_guard.check_before_another()
    require_session(remote.has_sessions)
    seconds = remote.timeout_seconds if timeout is None else checked_timeout(timeout)

    def send(payloads: list[bytes]) -> Wait:
        # A chunk is not a new call of the program, so it does not fail for another's mistake.
        call = RemoteClient.call(remote, lambda client: client._write_chunk(payloads, seconds)())
        done = call.start_async()

        async def wait() -> list[Any]:
            await asyncio.shield(done)
            return call.outcome()

        return wait

    typed = remote.codec.written if remote.codec.is_typed else None
    return AsyncBulkWrite(
        Pipeline(commands, remote.codec.encode, elapsed_seconds, seconds, typed), send
    )
