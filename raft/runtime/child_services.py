"""The child of a service that runs it only at times: a service, or a function that makes one."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Final

from attrs import frozen
from twisted.application import internet
from twisted.application.service import IService, IServiceCollection, MultiService
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.python.failure import Failure

from raft.errors import BadConfiguration

LONGEST_BACKOFF_SECONDS: Final = 60.0


def check_child(child: object, argument: str) -> None:
    """Raise `BadConfiguration` unless `child` is a service, or a function of one `argument`."""
    if not IService.providedBy(child) and not _takes_one_argument(child):
        raise BadConfiguration(
            f"child: give a service, or a function from {argument} to a service. To repeat a "
            "call, use twisted.application.internet.TimerService"
        )


def _takes_one_argument(function: Any) -> bool:
    if not callable(function) or inspect.iscoroutinefunction(function):
        return False
    try:
        inspect.signature(function, follow_wrapped=False).bind(None)
    except TypeError:
        return False
    except ValueError:
        # Some compiled callables have no signature.
        pass
    return True


def service_of(child: Any, argument: object) -> Any:
    """Return the service for one run of `child`."""
    return child if IService.providedBy(child) else child(argument)


def next_backoff(seconds: float) -> float:
    """Return the time until a failed child is started again, given the previous backoff."""
    return min(max(1.0, 2 * seconds), LONGEST_BACKOFF_SECONDS)


def bind_to_reactor(service: Any, reactor: Any, log: Callable[[Failure], None]) -> None:
    """Let Twisted's own services in `service` use `reactor`, and keep its timers going.

    They would use the global reactor, which does not run beside an `AsyncNode` or a simulated node.
    A `TimerService` would end at its first failed call. That failure goes to `log` instead.
    """
    if IServiceCollection.providedBy(service):
        for each in service:
            bind_to_reactor(each, reactor, log)
    elif isinstance(service, internet.TimerService):
        function, arguments, named = service.call
        if isinstance(function, _LoggedCall):
            # It has run before, possibly for another node.
            service.clock = None if service.clock is function.reactor else service.clock
            function = function.function
        service.clock = service.clock or reactor
        service.call = _LoggedCall(function, reactor, log), arguments, named
    elif type(service).__module__ == internet.__name__ and getattr(service, "reactor", 0) is None:
        service.reactor = reactor


def undo_start(service: Any) -> Any:
    """Stop a service whose start has failed, and return what its `stopService` returns."""
    if getattr(type(service), "stopService", None) is not MultiService.stopService:
        return service.stopService()
    # Its own method would log an error for each child that was never started.
    service.running = 0
    stops = [maybeDeferred(undo_start, each) for each in reversed(list(service))]
    return DeferredList(stops, consumeErrors=True)


def as_deferred(reactor: Any, result: Any) -> Any:
    """Start `result` if it is a coroutine: as a task on an `AsyncNode`, like an observer."""
    if inspect.iscoroutine(result):
        return getattr(reactor, "start_coroutine", Deferred.fromCoroutine)(result)
    return result


@frozen
class _LoggedCall:
    function: Callable[..., Any]
    reactor: Any
    log: Callable[[Failure], None]

    def __call__(self, /, *arguments: Any, **named: Any) -> Deferred[Any]:
        called: Deferred[Any] = maybeDeferred(
            lambda: as_deferred(self.reactor, self.function(*arguments, **named))
        )
        return called.addErrback(self.log)
