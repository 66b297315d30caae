"""The child of a service that runs it only at times: a service, or a function that makes one."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from attrs import Factory, define, frozen
from twisted.application import internet
from twisted.application.service import IService, IServiceCollection, MultiService
from twisted.internet.defer import CancelledError, Deferred, DeferredList, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.errors import BadConfiguration, RaftError
from raft.runtime.twisted_internals import end_of_loop, unwatched_loop

_log = Logger()

LONGEST_BACKOFF_SECONDS: Final = 60.0

UNDO_SECONDS: Final = 2.5
"""The time limit for the stop after a failed start, which may wait for work that never began."""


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


def next_backoff(seconds: float) -> float:
    """Return the time until a failed child is started again, given the previous backoff."""
    return min(max(1.0, 2 * seconds), LONGEST_BACKOFF_SECONDS)


@define(eq=False)
class ChildRun:
    """One start and stop of a child.

    Attributes:
        name: stands for the child in the log.
        starting: fires with None when the start has ended, also if it has failed.
        failed: fires if the start has failed.
        service: the child's service, or None if its function has failed.
    """

    reactor: Any
    name: str
    starting: Deferred[None] = Factory(lambda: succeed(None))
    failed: Deferred[None] = Factory(Deferred)
    has_failed: bool = False
    service: Any = None
    _is_stopping: bool = False

    def start(self, child: Any, argument: object) -> None:
        """Start `child`, or the service that it makes of `argument`. A failure is logged."""
        started: Deferred[Any] = maybeDeferred(self._start, child, argument)
        self.starting = started.addCallbacks(self._started, self._start_failed)

    @property
    def has_returned_loop(self) -> bool:
        """Whether `starting` is the Deferred of the child's loop, which only its stop fires."""
        values = getattr(self.service, "__dict__", {}).values()
        return any(end_of_loop(each) is self.starting for each in values)

    def _start(self, child: Any, argument: object) -> Any:
        service = child if IService.providedBy(child) else child(argument)
        if not hasattr(service, "startService"):
            raise BadConfiguration(f"child has returned a {type(service).__name__}, no service")
        self.service = service
        _bind_to_reactor(service, self.reactor, self._call_failed)
        service.privilegedStartService()
        return _as_deferred(self.reactor, service.startService())

    def _started(self, _: object) -> None:
        for attribute in _unwatched_timers(self.service):
            _log.warn(
                "{attribute} of {name} is a timer that ends at its first failed call, and no other "
                "process would take over. Make it a TimerService within a MultiService, which goes "
                "on, or handle the failure of LoopingCall.start",
                attribute=attribute,
                name=self.name,
            )

    def _start_failed(self, failure: Failure) -> None:
        if not (self._is_stopping and failure.check(CancelledError)):
            self.has_failed = True
            _log.failure("Could not start {name}", failure, name=self.name)
        if not self.failed.called:
            self.failed.callback(None)

    def _call_failed(self, failure: Failure) -> None:
        if failure.check(RaftError):
            text = "A timer of {name} failed, and goes on: {error}"
            _log.warn(text, name=self.name, error=failure.value)
        else:
            _log.failure("A timer of {name} failed, and goes on", failure, name=self.name)

    async def stop(self, has_limit: bool = True) -> bool:
        """Stop the service, also after a failed start, which may have left a port open.

        With `has_limit`, the stop after a failed start is cancelled after `UNDO_SECONDS`.

        Returns whether it has succeeded. A failure is logged, unless the start has failed too.
        """
        if self.service is None:
            return True
        self._is_stopping = has_stopped = True
        stop = partial(_undo_start, self.service) if self.has_failed else self.service.stopService
        stopping: Deferred[Any] = maybeDeferred(lambda: _as_deferred(self.reactor, stop()))
        if self.has_failed and has_limit:
            stopping.addTimeout(UNDO_SECONDS, self.reactor)
        try:
            await stopping
        except Exception:
            has_stopped = False
            if not self.has_failed:
                _log.failure("Could not stop {name}", name=self.name)
        # Only now, because the start may last for the whole run, and the stop may wait for its end.
        self.starting.cancel()
        await self.starting
        return has_stopped


def _bind_to_reactor(service: Any, reactor: Any, log: Callable[[Failure], None]) -> None:
    """Let Twisted's own services in `service` use `reactor`, and keep its timers going.

    They would use the global reactor, which does not run beside an `AsyncNode` or a simulated node.
    A `TimerService` would end at its first failed call. That failure goes to `log` instead.
    """
    if IServiceCollection.providedBy(service):
        for each in service:
            _bind_to_reactor(each, reactor, log)
        if isinstance(service, MultiService):
            # Its start may add further services, which it starts at once.
            vars(service)["addService"] = partial(_add_bound, service, reactor, log)
    elif isinstance(service, internet.TimerService):
        function, arguments, named = service.call
        if isinstance(function, _LoggedCall):
            # It has run before, possibly for another node.
            service.clock = None if service.clock is function.reactor else service.clock
            function = function.function
        service.clock = service.clock or reactor
        service.call = _LoggedCall(function, reactor, log), arguments, named
    elif type(service).__module__ == internet.__name__ and getattr(service, "reactor", 0) is None:
        # The clock of a `Coordination` may be no more than that.
        service.reactor = reactor if hasattr(reactor, "connectTCP") else None


def _unwatched_timers(service: Any) -> Iterator[str]:
    """Yield the attributes with a running timer whose end neither we nor the service would see."""
    for each in service if IServiceCollection.providedBy(service) else ():
        yield from _unwatched_timers(each)
    for name, value in list(getattr(service, "__dict__", {}).items()):
        if (loop := unwatched_loop(value)) and not isinstance(loop.f, _LoggedCall):
            yield f"{type(service).__name__}.{name}"


def _add_bound(
    parent: Any, reactor: Any, log: Any, /, service: Any, *more: Any, **named: Any
) -> Any:
    _bind_to_reactor(service, reactor, log)
    return type(parent).addService(parent, service, *more, **named)


def _undo_start(service: Any) -> Any:
    """Stop a service whose start has failed, and return what its `stopService` returns."""
    if getattr(type(service), "stopService", None) is not MultiService.stopService:
        return service.stopService()
    # Its own method would log an error for each child that was never started.
    service.running = 0
    stops = [maybeDeferred(_undo_start, each) for each in reversed(list(service))]
    return DeferredList(stops, consumeErrors=True)


def _as_deferred(reactor: Any, result: Any) -> Any:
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
            lambda: _as_deferred(self.reactor, self.function(*arguments, **named))
        )
        return called.addErrback(self.log)
