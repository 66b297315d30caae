"""What `write_many` returns: iterators over the outcomes, which write as they are consumed."""

from __future__ import annotations

import warnings
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Self

from raft.batching.pipeline import Pipeline
from raft.errors import BulkWriteStopped

Wait = Callable[[], Awaitable[list[Any]]]
"""Waits for the outcomes of a chunk. It may be cancelled and called again; the chunk goes on."""


class _Progress:
    """What the two iterators tell of their pipeline."""

    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self._ready = pipeline.ready

    @property
    def taken(self) -> int:
        """The number of commands that were taken from the iterable. No later one was sent."""
        return self._pipeline.taken

    @property
    def unknown(self) -> list[int]:
        """The positions, from 0, of the commands that may or may not be applied.

        They are those whose outcome said so, and those whose outcome was not yielded yet.
        """
        return self._pipeline.unknown

    def stop(self) -> None:
        """Take no further command. The iteration ends after the outcomes of those in flight."""
        self._pipeline.stop()

    def __del__(self) -> None:
        if not self._pipeline.taken and not self._pipeline.is_stopped:
            message = "write_many wrote nothing, because its result was never iterated or awaited"
            warnings.warn(message, RuntimeWarning, stacklevel=2)


class BulkWrite(_Progress):
    """The outcomes of a `write_many`, for `async for`: each command's result or `RaftError`.

    Commands are taken and written only while it is iterated. `await` returns all outcomes as a
    list. Cancelling the wait is like `stop`, and the iteration may go on after it.

    Raises:
        BulkWriteStopped: after the last outcome, if a command timed out, or failed for another
            reason than a refusal.
        Exception: what the iterable raised, after the outcomes of the commands before it.
    """

    def __init__(self, pipeline: Pipeline, send: Callable[[list[bytes]], Wait]) -> None:
        """Let `send` begin to write each chunk; applications get one from `write_many`."""
        super().__init__(pipeline)
        self._send = send
        self._waits: deque[Wait] = deque()
        self._is_waiting = False
        self._adapted: Callable[[Any], Awaitable[list[Any]]] = lambda waiting: waiting

    def _through(self, adapted: Callable[[Any], Awaitable[list[Any]]]) -> Self:
        """Let another kind of event loop await what the sender gives."""
        self._adapted = adapted
        return self

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        if self._ready or await self._advance():
            return self._ready.popleft()
        raise StopAsyncIteration

    def __await__(self) -> Generator[Any, None, list[Any]]:
        return self._collect().__await__()

    async def _collect(self) -> list[Any]:
        outcomes: list[Any] = []
        try:
            while self._ready or await self._advance():
                outcomes += self._ready
                self._ready.clear()
        except BulkWriteStopped as error:
            error.outcomes = outcomes
            raise
        except BaseException:
            # The caller has seen none of them, and may still iterate.
            self._ready.extendleft(reversed(outcomes))
            raise
        return outcomes

    async def _advance(self) -> bool:
        """Send what is due, and wait for the oldest chunk; return False at the end."""
        if self._is_waiting:
            raise RuntimeError("another task is waiting for the outcomes of this write_many")
        pipeline, waits = self._pipeline, self._waits
        self._is_waiting = True
        try:
            while (payloads := pipeline.take()) is not None:
                waits.append(self._send(payloads))
            if not waits:
                pipeline.finish()
                return False
            pipeline.settle(await self._adapted(waits[0]()))
            waits.popleft()
        except BaseException:
            pipeline.stop()
            raise
        finally:
            self._is_waiting = False
        return True


class BlockingBulkWrite(_Progress):
    """The outcomes of `BlockingClient.write_many`, for a `for` loop of one thread.

    It yields and raises as `BulkWrite` does. The commands that are in flight at a
    `KeyboardInterrupt` have an unknown outcome.
    """

    def __init__(self, pipeline: Pipeline, write: Callable[[list[bytes]], list[Any]]) -> None:
        """Let `write` return the outcomes of each chunk; applications get one from `write_many`."""
        super().__init__(pipeline)
        self._write = write

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        if not self._ready:
            pipeline = self._pipeline
            try:
                if (payloads := pipeline.take()) is not None:
                    pipeline.settle(self._write(payloads))
            except BaseException:
                pipeline.interrupted()
                raise
            if payloads is None:
                pipeline.finish()
                raise StopIteration
        return self._ready.popleft()
