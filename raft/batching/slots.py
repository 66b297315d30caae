"""The outcomes of one chunk, collected without a Deferred for each command."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from raft.errors import OutcomeUnknown, RaftError


class Slot:
    """Receives the outcome of one command like a Deferred, at a third of the cost."""

    __slots__ = ("_owner", "called", "outcome")

    def __init__(self, owner: Slots) -> None:
        self._owner = owner
        self.called = False

    def callback(self, result: Any) -> None:
        """Store the result, and complete the chunk if this was its last missing outcome."""
        self.called, self.outcome = True, result
        owner = self._owner
        owner.missing -= 1
        if not owner.missing:
            owner.complete()

    def errback(self, fail: Failure | BaseException) -> None:
        """Store the error as the outcome. Anything but a `RaftError` becomes `OutcomeUnknown`."""
        error = fail.value if isinstance(fail, Failure) else fail
        self.callback(error if isinstance(error, RaftError) else OutcomeUnknown(repr(error)))


class Slots:
    """The slots of one chunk.

    Attributes:
        each: one slot for each command. It is emptied once all have an outcome.
        missing: the number of slots without an outcome.
    """

    def __init__(self, reactor: Any, count: int) -> None:
        self.each = [Slot(self) for _ in range(count)]
        self.missing = count
        self._reactor = reactor
        self._outcomes: list[Any] | None = None
        self._waiting: Deferred[list[Any]] | None = None

    def complete(self) -> None:
        """Fire the waiting Deferred, and break the reference cycles with the slots."""
        self._outcomes, self.each = [slot.outcome for slot in self.each], []
        if self._waiting is not None and not self._waiting.called:
            self._waiting.callback(self._outcomes)

    def wait(self) -> Deferred[list[Any]]:
        """Fire with a list of each command's result or `RaftError`, once all are known.

        Cancelling ends only the wait.
        """
        if self._outcomes is not None:
            return succeed(self._outcomes)
        if not self.each:
            # An endless run of commands that cannot be encoded must not block the reactor.
            return deferLater(self._reactor, 0, list)
        self._waiting = Deferred()
        return self._waiting
