"""Attempts to connect that outlast the callers who wait for them; see `raft.transport.attempts`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from raft.transport.attempts import attempt_seconds
from raft.transport.client.failures import connect_timed_out
from raft.transport.client.protocol import ClientConnection

LATE_SECONDS: Final = 10.0
"""How long a connection is kept that succeeded while nobody waited for it."""

Dial = Callable[[str, float], Deferred[ClientConnection]]
"""Connects to an address within a number of seconds."""


@define(eq=False)
class _Target:
    """The attempts for one address, each with the time at which it began, and their callers."""

    attempts: dict[Deferred[ClientConnection], float] = Factory(dict)
    waiters: dict[Deferred[ClientConnection], Any] = Factory(dict)
    """The callers that wait, each with the timer that ends its wait."""
    count: int = 0
    late: tuple[ClientConnection, Any] | None = None
    late_failure: Failure | None = None


@define(eq=False)
class OverlappingDials:
    """Connects to nodes, and keeps a connection that succeeds late for the next caller.

    Attributes:
        interval_seconds: how long an attempt runs before a caller starts another beside it.
    """

    reactor: Any
    interval_seconds: float
    _targets: dict[str, _Target] = Factory(dict)

    def connect(self, address: str, seconds: float, dial: Dial) -> Deferred[ClientConnection]:
        """Fire with a new connection, or fail as `dial` does. Only the wait ends at `seconds`."""
        target = self._targets.setdefault(address, _Target())
        if (late := self._take_late(target)) is not None and late.connected:
            self._forget_if_idle(address)
            return succeed(late)

        def cancel(_: object) -> None:
            target.waiters.pop(waiter).cancel()
            self._cancel_unwanted(address, target)

        waiter: Deferred[ClientConnection] = Deferred(cancel)
        expiry = self.reactor.callLater(seconds, self._expire, address, target, waiter, seconds)
        target.waiters[waiter] = expiry
        now = self.reactor.seconds()
        young = [at for at in target.attempts.values() if now - at < self.interval_seconds]
        if len(young) < len(target.waiters):
            target.count = target.count + 1 if target.attempts else 0
            limit = max(seconds, attempt_seconds(target.count, self.interval_seconds))
            attempt = dial(address, limit)
            target.attempts[attempt] = now
            attempt.addBoth(self._ended, address, target, attempt, now + limit)
        return waiter

    def has_arrived(self, address: str) -> bool:
        """Return whether a connection to `address` has succeeded late, and waits for a caller."""
        return address in self._targets and self._targets[address].late is not None

    def close(self) -> None:
        """Cancel all attempts, which fails their callers with `CancelledError`."""
        for address, target in list(self._targets.items()):
            for waiter in list(target.waiters):
                waiter.cancel()
            self._cancel_unwanted(address, target)
            self._drop_late(address, target)

    def _expire(
        self, address: str, target: _Target, waiter: Deferred[ClientConnection], seconds: float
    ) -> None:
        del target.waiters[waiter]
        # A slow failure, such as a name that does not exist, explains more than this timeout.
        failure = target.late_failure or Failure(connect_timed_out(address, seconds))
        self._forget_if_idle(address)
        waiter.errback(failure)

    def _ended(
        self,
        result: ClientConnection | Failure,
        address: str,
        target: _Target,
        attempt: Deferred[ClientConnection],
        deadline: float,
    ) -> None:
        if target.attempts.pop(attempt, None) is None:
            return
        is_failure = isinstance(result, Failure)
        if is_failure and target.attempts and self.reactor.seconds() >= deadline:
            return
        target.late_failure = result if isinstance(result, Failure) else None
        waiter = next(iter(target.waiters), None)
        if waiter is not None:
            target.waiters.pop(waiter).cancel()
        elif not isinstance(result, Failure):
            timer = self.reactor.callLater(LATE_SECONDS, self._drop_late, address, target)
            target.late = result, timer
        if not is_failure:
            self._cancel_unwanted(address, target)
        self._forget_if_idle(address)
        if waiter is not None:
            waiter.errback(result) if isinstance(result, Failure) else waiter.callback(result)

    def _cancel_unwanted(self, address: str, target: _Target) -> None:
        if not target.waiters:
            attempts, target.attempts = target.attempts, {}
            for attempt in attempts:
                attempt.cancel()
            self._forget_if_idle(address)

    def _take_late(self, target: _Target) -> ClientConnection | None:
        if target.late is None:
            return None
        (connection, timer), target.late = target.late, None
        if timer.active():
            timer.cancel()
        return connection

    def _drop_late(self, address: str, target: _Target) -> None:
        if (connection := self._take_late(target)) is not None:
            connection.close()
        self._forget_if_idle(address)

    def _forget_if_idle(self, address: str) -> None:
        target = self._targets.get(address)
        if target is not None and not (target.attempts or target.waiters or target.late):
            del self._targets[address]
