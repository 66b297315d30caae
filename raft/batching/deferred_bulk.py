"""The `write_many` of a Twisted client or node, whose result is a Deferred and an iterator.

`await` and `async for` start the writes at once. Nothing tells a Deferred that a callback has
returned it, or that a caller has no use for its result, so all others start by themselves in the
next turn of the reactor.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Generator, Iterable
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure

from raft.batching.iterators import BulkWrite, Wait
from raft.batching.pipeline import Pipeline
from raft.errors import BulkWriteStopped

CHECK_SECONDS: Final = 0.01
"""How often a bulk write that waits for the previous one is checked for a callback."""

Previous = weakref.ref["DeferredBulkWrite"] | None
"""The reference is weak, because a loop that is left early never ends its bulk write."""


class DeferredBulkWrite(BulkWrite, Deferred[list[Any]]):
    """A `BulkWrite` that is also a Deferred for the list of all results.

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
        self.callback(result)

    def _cancel(self) -> None:
        self.stop()
        if self._collector is not None:
            self._collector.cancel()
        if not self.called:
            self.callback(Failure(CancelledError()))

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
            return self._next_outcome()
        raise StopAsyncIteration

    def _take_over(self) -> None:
        """Let the iteration have all outcomes that no `await` has returned."""
        self._is_iterated = True
        if self._collector is not None:
            self._collector.cancel()
        if not self._is_awaited:
            self._ready.extend(self._outcomes)
            if self._outcomes:
                self.addErrback(_unless_all_were_written)
        self._outcomes = []

    async def _advance_iteration(self) -> bool:
        """Do what `_advance` does, and end the Deferred together with the iteration."""
        try:
            if await self._advance():
                return True
        except Exception:
            # While chunks are in flight, the iteration may continue after this exception.
            if not self._waits and not self.called:
                self.callback(Failure())
                # The loop raises it, so Twisted must not log it as unhandled.
                self.addErrback(lambda _: None)
            raise
        if not self.called:
            self.callback([])
        elif not self._is_awaited:
            # It has ended before the iteration. A timeout or a failure must not pass for success.
            self._is_awaited = True
            await succeed(None).addCallback(lambda _: self)
        return False


def _unless_all_were_written(failure: Failure) -> Any:
    """Drop the failure for refused commands, whose errors a loop gets as outcomes."""
    error = failure.value
    if isinstance(error, BulkWriteStopped) and not (error.unknown or error.not_applied):
        return []
    return failure


def as_of_now(commands: Iterable[object]) -> Iterable[object]:
    """Copy a list, which its caller may clear or fill again as soon as the call has returned."""
    return commands.copy() if isinstance(commands, list) else commands


class BulkWrites:
    """Starts the bulk writes of one client or node.

    A program may make several, and only then await or iterate each, so that they are written in
    that order. One that nothing waits for therefore starts only after the previous one of its turn.
    """

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._unstarted: dict[DeferredBulkWrite, Previous] = {}
        self._newest: Previous = None
        """The last one that was made in this turn."""
        self._call: Any = None

    def add(self, pipeline: Pipeline, send: Callable[[list[bytes]], Wait]) -> DeferredBulkWrite:
        """Return a new bulk write, and schedule its start."""
        bulk = DeferredBulkWrite(pipeline, send)
        if self._newest is None:
            self._check_after(0)
        self._unstarted[bulk], self._newest = self._newest, weakref.ref(bulk)
        return bulk

    def close(self) -> None:
        """Start all that are left. Their owner has closed, so they fail now."""
        self._unstarted = dict.fromkeys(self._unstarted)
        self._check()

    def _check_after(self, seconds: float | None) -> None:
        if self._call is not None and self._call.active():
            self._call.cancel()
        self._call = None if seconds is None else self._reactor.callLater(seconds, self._check)

    def _check(self) -> None:
        self._newest = None
        due = [each for each, previous in self._unstarted.items() if _is_due(each, previous)]
        for each in due:
            del self._unstarted[each]
        self._check_after(CHECK_SECONDS if self._unstarted else None)
        for each in due:
            each._start()


def _is_due(bulk: DeferredBulkWrite, previous: Previous) -> bool:
    earlier = None if previous is None else previous()
    if earlier is None or earlier.called or bulk.called or bulk._is_iterated:
        return True
    # That module imports OpenSSL, which most clients do not need.
    from raft.runtime.twisted_internals import has_callbacks

    return has_callbacks(bulk)
