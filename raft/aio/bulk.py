"""`write_many` of an `AsyncClient`: one cross-thread call for each chunk."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any

from raft.batching.iterators import BulkWrite, Wait
from raft.batching.pipeline import Pipeline, require_session
from raft.bridge.remote import RemoteClient
from raft.client.checks import checked_timeout
from raft.runtime.clock import elapsed_seconds


def write_many(
    remote: RemoteClient, commands: Iterable[object], timeout: float | None
) -> BulkWrite:
    """Return the bulk write. The iterable and the codec run in the caller's thread."""
    require_session(remote.has_sessions)
    seconds = remote.timeout_seconds if timeout is None else checked_timeout(timeout)

    def send(payloads: list[bytes]) -> Wait:
        call = remote.call(lambda client: client._write_chunk(payloads, seconds)())
        done = call.start_async()

        async def wait() -> list[Any]:
            await asyncio.shield(done)
            return call.outcome()

        return wait

    typed = remote.codec.written if remote.codec.is_typed else None
    return BulkWrite(Pipeline(commands, remote.codec.encode, elapsed_seconds, seconds, typed), send)
