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


Event = out.Change | ServingEnded
Observer = Callable[[Any], object]
"""A callback that takes an `Event`. Later releases may add more kinds of events."""


@define(eq=False)
class Observers:
    """Calls each observer with each event. An observer's exception is only logged."""

    id: str
    reactor: Any
    _observers: list[Observer] = Factory(list)

    def add(self, observer: Observer) -> Callable[[], None]:
        """Register `observer`, and return a function that unregisters it."""
        if not callable(observer) or isgeneratorfunction(observer):
            raise BadConfiguration(f"observer is {observer!r}; give a function, and no generator")
        self._observers.append(observer)
        return lambda: self._observers.remove(observer) if observer in self._observers else None

    def notify(self, change: Event) -> None:
        """Pass `change` to all observers, and log it if it is a change of role."""
        if isinstance(change, out.RoleChanged):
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
