"""The observers of a node, which are called with each of its events."""

from __future__ import annotations

from collections.abc import Callable
from inspect import isgeneratorfunction
from typing import Any

from attrs import Factory, define, frozen
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.core import outputs as out
from raft.errors import BadConfiguration
from raft.runtime.observer_calls import call_observer

_log = Logger()


@frozen
class ServingEnded:
    """The node has stopped serving. `reason` is the error, or None for a regular stop."""

    reason: BaseException | None


@frozen
class ReadinessChanged:
    """The node has become ready or unready, or was removed. `reason` is that of `unready()`."""

    is_ready: bool
    reason: str


Event = out.Change | ServingEnded | ReadinessChanged
Observer = Callable[[Any], object]
"""A callback that takes an `Event`. Later releases may add more kinds of events."""


@define(eq=False)
class Observers:
    """Calls each observer with each event. An observer's exception is only logged.

    Attributes:
        is_ready: what the observers have last heard. A node starts unready.
    """

    id: str
    reactor: Any
    is_ready: bool = False
    _was_removed: bool = False
    _observers: list[Observer] = Factory(list)

    def add(self, observer: Observer) -> Callable[[], None]:
        """Register `observer`, and return a function that unregisters it."""
        if not callable(observer) or isgeneratorfunction(observer):
            raise BadConfiguration(f"observer is {observer!r}; give a function, and no generator")
        self._observers.append(observer)
        return lambda: self._observers.remove(observer) if observer in self._observers else None

    def note_readiness(self, reason: str, is_removed: bool = False) -> None:
        """Report a change of readiness. Of the changes between reasons, only a removal counts."""
        if (not reason, is_removed) != (self.is_ready, self._was_removed):
            self.is_ready, self._was_removed = not reason, is_removed
            self.notify(ReadinessChanged(not reason, reason))

    def notify(self, change: Event) -> None:
        """Pass `change` to all observers, and log it if it is a change of role."""
        if isinstance(change, ServingEnded) and self.is_ready:
            error = change.reason
            self.note_readiness("it does not run" if error is None else f"it has failed: {error}")
        elif isinstance(change, out.RoleChanged):
            _log.info(
                "{id} is {role} in term {term}, the leader is {leader}",
                id=self.id,
                role=change.role.value,
                term=change.term,
                leader=change.leader or "not known",
            )
        for observer in list(self._observers):
            call_observer(self.reactor, observer, change, self._log_failure)

    def _log_failure(self, failure: Failure) -> None:
        _log.failure("An observer of the events of {id} raised an exception", failure, id=self.id)
