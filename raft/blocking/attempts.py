"""Attempts of a `BlockingClient` to connect, side by side; see `raft.transport.attempts`.

The client has no thread for this. So each attempt is a generator that yields what it waits for,
and a caller that waits for one address also advances the attempts for the others.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from typing import Any, TypeAlias, TypeVar

from attrs import Factory, define, frozen

from raft.blocking.interrupts import pass_on
from raft.errors import RaftError
from raft.runtime.clock import elapsed_seconds
from raft.runtime.descriptors import Ownership
from raft.transport.attempts import attempt_seconds
from raft.transport.client.failures import connect_timed_out

T = TypeVar("T")

Wait: TypeAlias = tuple[socket.socket, bool]
"""A socket, and whether it must become writable rather than readable."""
Steps: TypeAlias = Generator[Wait, None, T]


@frozen
class Dialled:
    """A socket whose handshake is complete, with the node's response and how long that took."""

    connected: socket.socket
    response: dict[str, Any]
    handshake_seconds: float


@define(eq=False)
class _Attempt:
    address: str
    steps: Steps[Dialled]
    began: float = 0.0
    deadline: float = 0.0
    wait: Wait | None = None
    outcome: Dialled | RaftError | None = None
    ownership: Ownership | None = None
    """Watches its socket between the calls of the client."""

    def advance(self) -> None:
        try:
            self.wait = next(self.steps)
        except StopIteration as end:
            self.wait, self.outcome = None, end.value
        except RaftError as error:
            pass_on(error)
            self.wait, self.outcome = None, error
        self.release()
        if isinstance(self.outcome, Dialled):
            self.ownership = Ownership(self.outcome.connected)
        elif self.wait is not None:
            self.ownership = Ownership(self.wait[0])

    def release(self) -> None:
        if self.ownership is not None:
            self.ownership.release()
            self.ownership = None

    def has_lost_socket(self) -> bool:
        return self.ownership is not None and not self.ownership.verify()

    def close(self) -> None:
        self.release()
        self.steps.close()
        if isinstance(self.outcome, Dialled):
            self.outcome.connected.close()


@define(eq=False)
class Attempts:
    """The unfinished and the late attempts of one client.

    Attributes:
        interval_seconds: how long an attempt runs before a caller starts another beside it.
        begin: returns the steps of a new attempt for an address.
    """

    interval_seconds: float
    begin: Callable[[str], Steps[Dialled]]
    _idle: list[_Attempt] = Factory(list)
    """The attempts that no caller is advancing. A caller removes them, so no lock is needed."""
    _counts: dict[str, int] = Factory(dict)

    def connect(self, address: str, seconds: float) -> Dialled:
        """Return a new connection. After `seconds`, the wait ends and the attempts are kept.

        Raises:
            NotAppended: the node cannot be reached in time.
            PeerRefused, BadConfiguration: as the steps raise them.
        """
        taken: list[_Attempt] = []
        try:
            self._take_idle(taken)
            outcome = self._await(taken, address, seconds)
        except BaseException:
            for attempt in taken:
                attempt.close()
            raise
        self._idle += taken
        if isinstance(outcome, RaftError):
            raise outcome
        return outcome

    def has_arrived(self, address: str) -> bool:
        """Return whether a connection to `address` has succeeded late, and waits for a caller."""
        return any(
            each.address == address and isinstance(each.outcome, Dialled)
            for each in tuple(self._idle)
        )

    def close(self) -> None:
        """Close the sockets of all attempts. It sends nothing, so a forked child may call it."""
        taken: list[_Attempt] = []
        self._take_idle(taken)
        for attempt in taken:
            attempt.close()

    def _take_idle(self, taken: list[_Attempt]) -> None:
        with suppress(IndexError):
            while True:
                taken.append(self._idle.pop(0))

    def _await(self, taken: list[_Attempt], address: str, seconds: float) -> Dialled | RaftError:
        now = elapsed_seconds()
        _drop(taken, lambda each: each.deadline <= now or each.has_lost_socket())
        _advance(taken, 0.0)
        # A failure that is older than this call may be out of date.
        failed = _drop(taken, lambda each: each.address == address and _has_failed(each))
        own = [each for each in taken if each.address == address]
        if not any(each.outcome or now - each.began < self.interval_seconds for each in own):
            own.append(self._start(taken, address, seconds, is_first=not own))
        deadline = elapsed_seconds() + seconds
        while not any(each.outcome for each in own) and (left := deadline - elapsed_seconds()) > 0:
            _advance(taken, left)
        for each in own:
            if isinstance(dialled := each.outcome, Dialled):
                each.release()
                taken.remove(each)
                _drop(taken, lambda other: other.address == address)
                return dialled
        failed += _drop(taken, lambda each: each in own and _has_failed(each))
        error = failed[-1].outcome if failed else None
        return error or connect_timed_out(address, seconds)

    def _start(
        self, taken: list[_Attempt], address: str, seconds: float, is_first: bool
    ) -> _Attempt:
        count = self._counts[address] = 0 if is_first else self._counts.get(address, 0) + 1
        attempt = _Attempt(address, self.begin(address))
        taken.append(attempt)
        attempt.advance()
        attempt.began = elapsed_seconds()
        limit = max(seconds, attempt_seconds(count, self.interval_seconds))
        attempt.deadline = attempt.began + limit
        return attempt


def _has_failed(attempt: _Attempt) -> bool:
    return isinstance(attempt.outcome, RaftError)


def _drop(attempts: list[_Attempt], is_dropped: Callable[[_Attempt], bool]) -> list[_Attempt]:
    dropped = [each for each in attempts if is_dropped(each)]
    for each in dropped:
        each.close()
        attempts.remove(each)
    return dropped


def _advance(attempts: Sequence[_Attempt], seconds: float) -> None:
    """Wait up to `seconds` for any of the attempts, and let those that are ready take a step."""
    waiting = [(each, each.wait) for each in attempts if each.wait is not None]
    if not waiting:
        return
    if hasattr(select, "poll"):
        poller = select.poll()
        for _, (connected, writes) in waiting:
            poller.register(connected, select.POLLOUT if writes else select.POLLIN)
        ready = {descriptor for descriptor, _ in poller.poll(seconds * 1000)}
    else:
        readers = [connected.fileno() for _, (connected, writes) in waiting if not writes]
        writers = [connected.fileno() for _, (connected, writes) in waiting if writes]
        ready = set().union(*select.select(readers, writers, writers, seconds))
    for attempt, (connected, _) in waiting:
        if connected.fileno() in ready:
            attempt.advance()
