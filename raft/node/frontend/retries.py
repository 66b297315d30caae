"""Retries of an embedded node's requests, which wait through an election.

If thousands of requests retried independently, they would keep the reactor too busy to elect the
leader that they are waiting for. So they wait together until a leader is known, and then resume a
few at a time.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Any, Final, TypeVar

from attrs import Factory, define
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.errors import NotApplied, Timeout
from raft.node.context import NodeContext, Serving

PAUSE_SECONDS: Final = 0.05
"""The backoff between two rounds of retries."""

RETRIES_IN_TURN: Final = 250

T = TypeVar("T")


@define(eq=False)
class Retries:
    """The requests of one node that are waiting for their next attempt."""

    context: NodeContext
    serving: Serving
    _paused: dict[Deferred[None], float] = Factory(dict)
    """The waiting requests, each with its deadline."""
    _due: dict[Deferred[None], float] = Factory(dict)
    _timer: Any = None

    def pause(self, deadline: float) -> Deferred[None]:
        """Fire after a backoff, once a leader is known, the node stops, or `deadline` is near."""
        paused: Deferred[None] = Deferred(self._forget)
        self._paused[paused] = deadline
        if self._timer is None:
            self._timer = self.context.reactor.callLater(PAUSE_SECONDS, self._resume)
        return paused

    def _forget(self, paused: Deferred[None]) -> None:
        self._paused.pop(paused, None)
        self._due.pop(paused, None)
        if not self._paused and not self._due and self._timer.active():
            self._timer.cancel()
            self._timer = None

    def _resume(self) -> None:
        if not self._due:
            is_time = not self.serving.is_on or self.context.server.leader_id is not None
            near = self.context.clock() + PAUSE_SECONDS
            self._due = {each: at for each, at in self._paused.items() if is_time or at <= near}
            self._paused = {each: at for each, at in self._paused.items() if each not in self._due}
        for each in list(islice(self._due, RETRIES_IN_TURN)):
            if self._due.pop(each, None) is not None:
                each.callback(None)
        self._timer = None
        if self._due or self._paused:
            delay = 0 if self._due else PAUSE_SECONDS
            self._timer = self.context.reactor.callLater(delay, self._resume)

    def retried(self, read: Callable[[float], Deferred[T]], seconds: float) -> Deferred[T]:
        """Call `read` with the remaining seconds, and again while it fails with `NotApplied`.

        Once `seconds` have nearly passed, the Deferred fails with `Timeout`. A node that has
        stopped does not retry.
        """
        deadline = self.context.clock() + seconds
        # A coroutine for the first attempt would double the cost of a read.
        return read(seconds).addErrback(self._failed, read, deadline, seconds)

    def _failed(self, failure: Failure, *call: Any) -> Deferred[Any]:
        failure.trap(NotApplied)
        return Deferred.fromCoroutine(self._repeated(failure.value, *call))

    async def _repeated(
        self, error: Any, read: Callable[[float], Deferred[T]], deadline: float, seconds: float
    ) -> T:
        clock = self.context.clock
        while self.serving.is_on:
            if clock() + PAUSE_SECONDS >= deadline:
                raise Timeout.because(error).after(seconds) from error
            await self.pause(deadline)
            try:
                return await read(max(0.0, deadline - clock()))
            except NotApplied as again:
                error = again
        raise error
