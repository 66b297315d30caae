"""The `write_many` of a Twisted client or node, whose result is a Deferred and an iterator.

`await` and `async for` start the writes at once. Nothing tells a Deferred that a callback has
returned it, or that a caller has no use for its result, so all others start by themselves in the
next turn of the reactor.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure

from raft.batching.iterators import BulkWrite, Wait
from raft.batching.pipeline import Pipeline
from raft.errors import BulkWriteStopped


class DeferredBulkWrite(BulkWrite, Deferred[list[Any]]):
    """A `BulkWrite` that is also a Deferred for the list of all outcomes.

    `async for` takes the outcomes instead, and from then on sets the pace of the writes. Cancelling
    stops taking commands, and fails with `CancelledError`; `unknown` then lists those in flight.
    """

    def __init__(self, pipeline: Pipeline, send: Callable[[list[bytes]], Wait]) -> None:
        """Use `send` to start writing each chunk. Applications call `write_many` instead."""
        BulkWrite.__init__(self, pipeline, send)
        Deferred.__init__(self, DeferredBulkWrite._cancel)  # type: ignore[arg-type]
        self._collector: Deferred[Any] | None = None
        """The task that writes for the Deferred, while no iteration does."""
        self._is_iterated = self._is_awaited = False
        self._outcomes: list[Any] = []
        """What the Deferred has fired with, for an iteration that begins only afterwards."""
        self._ended: Deferred[None] = Deferred()

    def _start(self) -> None:
        """Write for the Deferred, unless it has ended or something else is writing."""
        if not (self.called or self._is_iterated or self._collector is not None):
            self._collector = Deferred.fromCoroutine(self._collect())
            self._collector.addBoth(self._collected)

    def _collected(self, result: list[Any] | Failure) -> None:
        self._collector = None
        if self._is_iterated:
            return
        if not isinstance(result, Failure):
            self._outcomes = result
        elif isinstance(result.value, BulkWriteStopped):
            self._outcomes = list(result.value.outcomes)
        self._fire(result)

    def _fire(self, result: list[Any] | Failure) -> None:
        self.callback(result)
        self._ended.callback(None)

    def _cancel(self) -> None:
        self.stop()
        if self._collector is not None:
            self._collector.cancel()
        if not self.called:
            self._fire(Failure(CancelledError()))

    def _interrupted(self) -> None:
        # An iteration that takes over from the collector cancels its wait, but not the writes.
        if not (self._is_iterated and self._collector is not None):
            super()._interrupted()

    def __await__(self) -> Generator[Any, None, list[Any]]:
        if self.called and (self._is_awaited or self._is_iterated):
            # After a cancellation, this waits for the outcomes that the caller has not seen.
            return super().__await__()
        self._is_awaited, self._is_iterated = True, False
        self._start()
        # This is `Deferred.__await__` under its other name.
        return self.__iter__()

    async def __anext__(self) -> Any:
        if not self._is_iterated:
            self._take_over()
        if self._ready or await self._advance_iteration():
            return self._ready.popleft()
        raise StopAsyncIteration

    def _take_over(self) -> None:
        """Let the iteration have all outcomes that no `await` has returned."""
        self._is_iterated = True
        if self._collector is not None:
            self._collector.cancel()
        if not self._is_awaited:
            self._ready.extend(self._outcomes)
        self._outcomes = []

    async def _advance_iteration(self) -> bool:
        """Do what `_advance` does, and end the Deferred together with the iteration."""
        try:
            if await self._advance():
                return True
        except Exception:
            # While chunks are in flight, the iteration may continue after this exception.
            if not self._waits and not self.called:
                self._fire(Failure())
                # The loop raises it, so Twisted must not log it as unhandled.
                self.addErrback(lambda _: None)
            raise
        if not self.called:
            self._fire([])
        elif not self._is_awaited:
            # It has ended before the iteration. A timeout or a failure must not pass for success.
            self._is_awaited = True
            await succeed(None).addCallback(lambda _: self)
        return False


class BulkWrites:
    """Starts the bulk writes of one client or node.

    Those of one reactor turn run one after the other. So they keep their order in a program that
    makes several, and only then awaits or iterates each.
    """

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._new: list[DeferredBulkWrite] = []
        self._call: Any = None

    def add(self, pipeline: Pipeline, send: Callable[[list[bytes]], Wait]) -> DeferredBulkWrite:
        """Return a new bulk write, and schedule its start."""
        if not self._new:
            self._call = self._reactor.callLater(0, self.start)
        self._new.append(DeferredBulkWrite(pipeline, send))
        return self._new[-1]

    def start(self) -> None:
        """Start those of this turn. An owner that has closed calls this, so that they fail now."""
        new, self._new = self._new, []
        if new and self._call.active():
            self._call.cancel()
        Deferred.fromCoroutine(_run_in_order(new))


async def _run_in_order(bulks: list[DeferredBulkWrite]) -> None:
    for each in bulks:
        each._start()
        await each._ended
