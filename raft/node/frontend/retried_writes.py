"""Holds the forwardable writes of this process while the leadership moves to a preferred voter.

Clients and `write_once` repeat a refused write by themselves, but `RaftService.write` does not. So
while priorities differ, a write that was definitely not appended is sent again from here, in the
order of the calls.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.errors import ElectionInProgress, NotAppended, NotLeader, RaftError
from raft.node.context import NodeContext

RETRY_SECONDS: Final = 0.01
LONGEST_TIMEOUTS: Final = 4
"""A write is held for at most this many election timeouts, which outlasts any transfer."""
REFUSALS: Final = (NotAppended, NotLeader, ElectionInProgress)


@define(eq=False)
class _Write:
    number: int
    send: Callable[[float], Deferred[Any]]
    deadline: float
    retry_until: float
    result: Deferred[Any]
    attempt: Deferred[Any] | None = None
    error: RaftError | None = None


@define(eq=False)
class RetriedWrites:
    """Repeats refused writes. None is sent while an earlier one could still be refused."""

    context: NodeContext
    waiting: dict[int, _Write] = Factory(dict)
    """The writes that wait for an attempt, by the number of their call."""
    _count: int = 0
    _in_flight: int = 0
    _term: int = 0
    """The term in which the attempts in flight were sent."""
    _timer: Any = None

    def write(self, send: Callable[[float], Deferred[Any]], seconds: float) -> Deferred[Any]:
        """Call `send` with the remaining seconds until it is not refused, and fire as it does."""
        self._count += 1
        now, options = self.context.clock(), self.context.settings.options
        longest = min(seconds, LONGEST_TIMEOUTS * options.election_timeout_seconds)
        result: Deferred[Any] = Deferred(lambda _: self._cancel(write))
        write = _Write(self._count, send, now + seconds, now + longest, result)
        if self.waiting or (self._in_flight and self._term != self.context.server.current_term):
            self._postpone(write)
        else:
            self._send(write, seconds)
        return result

    def _postpone(self, write: _Write) -> None:
        self.waiting[write.number] = write
        if self._timer is None:
            self._timer = self.context.reactor.callLater(RETRY_SECONDS, self._retry)

    def _send(self, write: _Write, seconds: float) -> None:
        self._in_flight += 1
        self._term = self.context.server.current_term
        write.attempt = attempt = write.send(seconds)
        attempt.addBoth(partial(self._ended, write))

    def _ended(self, write: _Write, outcome: Any) -> None:
        self._in_flight -= 1
        write.attempt = None
        error = outcome.value if isinstance(outcome, Failure) else None
        may_wait = self.context.turns.is_open and self.context.clock() < write.retry_until
        if isinstance(error, RaftError) and type(error) in REFUSALS and may_wait:
            write.error = error
            self._postpone(write)
            return
        # This write may have been appended, so earlier ones must not follow it.
        for number in sorted(number for number in self.waiting if number < write.number):
            self._fail(number, NotAppended("the leader has changed"))
        write.result.callback(outcome)

    def _retry(self) -> None:
        self._timer, now = None, self.context.clock()
        for number in sorted(self.waiting):
            if number in self.waiting and now >= self.waiting[number].retry_until:
                self._fail(number, NotAppended("the leader has changed"))
        if not self._in_flight and self.context.server.leader_id is not None:
            for number in sorted(self.waiting):
                write = self.waiting.pop(number, None)
                if write is not None:
                    self._send(write, write.deadline - now)
                if number in self.waiting:
                    break
        if self.waiting and self._timer is None:
            self._timer = self.context.reactor.callLater(RETRY_SECONDS, self._retry)

    def _fail(self, number: int, otherwise: RaftError) -> None:
        if (write := self.waiting.pop(number, None)) is not None:
            write.result.errback(write.error or otherwise)

    def _cancel(self, write: _Write) -> None:
        write.retry_until, write.error = 0.0, None
        if write.attempt is not None:
            write.attempt.cancel()
        self._fail(write.number, NotAppended("cancelled"))

    def close(self, error: RaftError) -> None:
        """Fail the held writes with `error`."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for number in sorted(self.waiting):
            if (write := self.waiting.pop(number, None)) is not None:
                write.result.errback(error)
