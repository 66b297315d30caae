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
from twisted.internet.defer import CancelledError, Deferred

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

    def retried(self, send: Callable[[float], Deferred[T]], seconds: float) -> Deferred[T]:
        """Call `send` with the remaining seconds, and retry while it fails with `NotApplied`.

        Once `seconds` have nearly passed, the Deferred fails with `Timeout`. A node that has
        stopped does not retry.
        """
        clock, is_cancelled = self.context.clock, False
        deadline = clock() + seconds

        async def attempts() -> T:
            while True:
                try:
                    return await send(max(0.0, deadline - clock()))
                except NotApplied as error:
                    # A cancelled write fails with `NotApplied` too, but must not be retried.
                    if is_cancelled:
                        raise CancelledError from None
                    if not self.serving.is_on:
                        raise
                    if clock() + PAUSE_SECONDS >= deadline:
                        raise Timeout.because(error).after(seconds) from error
                await self.pause(deadline)

        def cancel(_: object) -> None:
            nonlocal is_cancelled
            is_cancelled = True
            sending.cancel()

        def ended(result: Any) -> None:
            if not answer.called:
                answer.callback(result)

        answer: Deferred[T] = Deferred(cancel)
        sending = Deferred.fromCoroutine(attempts()).addBoth(ended)
        return answer
