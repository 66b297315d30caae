"""Reads from several threads that share a request, as writes do.

A read joins only a request that is not yet sent, so the state that answers it is as recent as for a
request of its own. The request goes once to the node that answered last. A read that gets no
answer from it is repeated alone, with the search for a node, the backoff and the retries.

There is no lock, so a caller that is interrupted anywhere only delays the others.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import Any, Final

from attrs import Factory, define

from raft.blocking import batches
from raft.blocking.channel import Channel
from raft.blocking.connections import Channels, run
from raft.blocking.interrupts import pass_on
from raft.blocking.wakeups import POLL_SECONDS, Caller, Wakeups
from raft.errors import CommandError, CommandFailed, Overloaded, RaftError, Refused, Timeout
from raft.runtime.clock import elapsed_seconds
from raft.transport.client.failures import plain_address

JOIN_SECONDS: Final = 0.003
"""While a request is in flight, further reads wait for its answer, at most for this long."""
QUERY_BYTES: Final = 4096
"""A larger query goes alone."""
MOST_QUERIES: Final = 256

ALONE: Final[Any] = object()
"""The result of a read that must be repeated alone."""
_PENDING: Final[Any] = object()


class _Read(Caller):
    """One caller's query. `wake` is released when it has a result, or may send a request."""

    __slots__ = ("is_taken", "payload", "result")

    def __init__(self, payload: bytes) -> None:
        self.payload, self.result, self.is_taken = payload, _PENDING, False
        Caller.__init__(self)


@define(eq=False)
class SharedReads:
    """The reads of one process with one consistency that need nothing but their result."""

    channels: Channels
    consistency: str = ""
    _queue: deque[_Read] = Factory(deque)
    _in_flight: list[object] = Factory(list)
    _busy_until: float = 0.0
    _wakeups: Wakeups = Factory(Wakeups)

    def read(self, payload: bytes, deadline: float) -> Any:
        """Return a query's result, or `ALONE`; raise the state machine's error, or `Timeout`."""
        channel = self.channels.kept
        if channel is None or not channel.usable:
            return ALONE
        if not (channel.leads or (self.consistency and channel.serves)):
            return ALONE
        if len(payload) > QUERY_BYTES or len(payload) > channel.command_bytes:
            return ALONE
        if not (self._in_flight or self._queue or self._wakeups):
            return self._read_at_once(payload, channel, deadline)
        self._queue.append(own := _Read(payload))
        try:
            return self._wait(own, channel, deadline)
        finally:
            own.has_left = True
            self._wakeups.wake_next()
            if not own.is_taken:
                with suppress(ValueError):
                    self._queue.remove(own)
                self._wake_first()

    def _read_at_once(self, payload: bytes, channel: Channel, deadline: float) -> Any:
        """Send a read that has no other to wait for or to take along."""
        if (now := elapsed_seconds()) >= deadline:
            return ALONE
        self._busy_until = now + JOIN_SECONDS
        try:
            self._in_flight.append(None)
            (result,) = self._results(channel, [payload], deadline - now)
            self._wake_sender()
        except BaseException:
            self._wake_sender()
            raise
        if result is ALONE and elapsed_seconds() >= deadline:
            raise _unanswered(channel)
        if isinstance(result, RaftError):
            raise result
        return result

    def _wait(self, own: _Read, channel: Channel, deadline: float) -> Any:
        while (result := own.result) is _PENDING:
            if (now := elapsed_seconds()) >= deadline:
                raise _unanswered(channel)
            if own.is_taken:
                own.wake.acquire(timeout=min(deadline - now, POLL_SECONDS))
            elif self._in_flight and now < (until := self._busy_until):
                # Only the first one watches the time. The others would wake in vain, since their
                # own request is in flight by then.
                if self._first() not in (own, None):
                    until = now + POLL_SECONDS
                own.wake.acquire(timeout=min(until, deadline) - now)
            elif not self._send(channel, now, deadline - now) and not own.is_taken:
                return ALONE
            elif own.result is _PENDING:
                self._wakeups.wake_next()
        if result is ALONE and elapsed_seconds() >= deadline:
            raise _unanswered(channel)
        if isinstance(result, RaftError):
            raise result
        return result

    def _send(self, channel: Channel, now: float, seconds: float) -> bool:
        """Send the queued reads, and give each its result. Return whether there were any."""
        reads: list[_Read] = []
        self._busy_until = now + JOIN_SECONDS
        # This avoids `finally`, whose body a KeyboardInterrupt at its start would skip.
        try:
            self._in_flight.append(None)
            self._take(reads)
            if len(reads) == MOST_QUERIES:
                self._wake_first()
            payloads = [each.payload for each in reads]
            self._end(reads, self._results(channel, payloads, seconds) if reads else [])
        except BaseException:
            self._end(reads, [ALONE] * len(reads))
            raise
        return bool(reads)

    def _take(self, reads: list[_Read]) -> None:
        queue = self._queue
        try:
            while queue and len(reads) < MOST_QUERIES:
                reads.append(read := queue.popleft())
                read.is_taken = True
        except IndexError:
            return

    def _results(self, channel: Channel, payloads: list[bytes], seconds: float) -> list[Any]:
        try:
            results = run(
                batches.read_plainly(self.channels, channel, payloads, self.consistency, seconds)
            )
        except RaftError as error:
            pass_on(error)
            if not isinstance(error, Refused | Overloaded):
                batches.avoid(self.channels, channel)
                self.channels.search.refused(channel, error)
            return [ALONE] * len(payloads)
        for at, each in enumerate(results):
            if isinstance(each, RaftError) and not isinstance(each, _FINAL):
                results[at] = ALONE
        return results

    def _end(self, reads: list[_Read], results: list[Any]) -> None:
        """Wake the next sender first, so that its request overlaps the work of these callers."""
        self._wake_sender()
        for read, result in zip(reads, results, strict=True):
            read.result = result
        self._wakeups += reads

    def _wake_sender(self) -> None:
        del self._in_flight[-1:]
        if self._queue:
            self._wake_first()

    def _wake_first(self) -> None:
        if (first := self._first()) is not None:
            first.notify()

    def _first(self) -> _Read | None:
        try:
            return self._queue[0]
        except IndexError:
            return None


def _unanswered(channel: Channel) -> Timeout:
    return Timeout(False, f"{plain_address(channel.address)} did not answer")


_FINAL: Final = (CommandError, CommandFailed)
"""The errors of the state machine, which a repetition would only raise again."""
