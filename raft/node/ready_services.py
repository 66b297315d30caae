"""An application's services, which run only while their node has a state to serve."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.application.service import IService
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.node.requests.waiters import following
from raft.node.service import RaftService
from raft.runtime.child_services import bind_to_reactor
from raft.runtime.ordered_services import OrderedServices
from raft.runtime.twisted_internals import close_connections_of_closed_ports

_log = Logger()

STOP_SECONDS: Final = 10.0
"""The timeout for stopping one child. The unit for systemd gives the whole process 20 seconds."""
START_SECONDS: Final = 10.0
"""How long the next child waits for the Deferred of a start."""


def _timer_failed(failure: Failure) -> None:
    _log.failure("A timer of the application has failed, and goes on", failure)


class ReadyServices(OrderedServices):
    """Starts its children once `node` is ready, and stops them when it is removed or has failed.

    They continue while the node is only unready, since each election would otherwise disconnect all
    users. `running` says whether the children run, so a child that is added early waits too.
    """

    def __init__(self, node: RaftService, failed: Callable[[Failure], object]) -> None:
        """Follow `node`, which the caller starts and stops. `failed` gets a failure to start."""
        super().__init__(STOP_SECONDS)
        self.node = node
        self._start_failed = failed
        self._unobserve: Callable[[], None] | None = None
        self._waiting: Deferred[None] = succeed(None)
        self._stopped: Deferred[None] = succeed(None)
        self._unstarted: list[IService] = []
        self._pause: Any = None
        """The timer that limits the wait for a child's start."""

    def privilegedStartService(self) -> None:
        """Do nothing yet, because Twisted's servers begin to listen in this call."""

    def startService(self) -> None:
        """Start the children as soon as the node is ready."""
        if self._unobserve is None:
            self._unobserve = self.node.observe(self._changed)
            self._wait()

    def stopService(self) -> Deferred[None]:
        """Stop the children in reverse order, and fire when the last one has stopped."""
        unobserve, self._unobserve = self._unobserve, None
        if unobserve is not None:
            unobserve()
        self._waiting.cancel()
        return self._stop_children()

    def _wait(self) -> None:
        if self._unobserve is not None:
            self._waiting = self.node.when_ready()
            # The wait fails only if the node or this service ends, which their owner handles.
            self._waiting.addCallbacks(self._start_children, lambda _: None)

    def _start_children(self, _: None) -> None:
        self.running, self._unstarted = 1, list(self)
        self._start_next()

    def _start_next(self) -> None:
        self._pause = None
        while self._unstarted and self.running:
            child = self._unstarted[0]
            try:
                bind_to_reactor(child, self.node.reactor, _timer_failed)
                child.privilegedStartService()
                result = child.startService()
            except (Exception, SystemExit):
                self._start_failed(Failure())
                return
            self._unstarted.remove(child)
            if result is not None:
                self._pause = pause = self.node.reactor.callLater(START_SECONDS, self._go_on, child)
                started = maybeDeferred(lambda it: it, result)
                started.addCallbacks(self._child_started, self._failed_later, (pause,))
                return

    def addService(self, service: IService) -> None:
        """Add a child. It starts at once if the others run."""
        if self.running:
            bind_to_reactor(service, self.node.reactor, _timer_failed)
        super().addService(service)  # type: ignore[no-untyped-call]

    def removeService(self, service: IService) -> Any:
        """Remove a child, and stop it if the others run."""
        if service in self._unstarted:
            self._unstarted.remove(service)
        return super().removeService(service)  # type: ignore[no-untyped-call]

    def _child_started(self, _: object, pause: Any) -> None:
        if pause.active():
            pause.cancel()
            self._start_next()

    def _go_on(self, child: IService) -> None:
        # Its Deferred may stand for its whole work, like that of `LoopingCall.start`.
        text = "{name} has not started within {seconds} s; starting the remaining services"
        _log.warn(text, name=child.name or type(child).__name__, seconds=START_SECONDS)
        self._start_next()

    def _end_pause(self) -> None:
        if self._pause is not None and self._pause.active():
            self._pause.cancel()

    @property
    def _has_started(self) -> bool:
        return bool(self.running) and not self._unstarted and self._pause is None

    def _failed_later(self, failure: Failure) -> None:
        # A stop may cancel a start that is still in progress.
        if self.running:
            self._end_pause()
            self._start_failed(failure)

    def _stop_children(self) -> Deferred[None]:
        if self.running:
            self.running = 0
            self._end_pause()
            started = [each for each in self if each not in self._unstarted]
            self._stopped = Deferred.fromCoroutine(self._stop(started, self.node.reactor))
        return following(self._stopped)

    def _changed(self, _event: object) -> None:
        node = self.node
        if self.running and (
            node.failure is not None or node.components.membership.members.is_removed
        ):
            if self.services:
                text = "{id} stops the application's services, because {reason}"
                _log.warn(text, id=node.id, reason=node.unready())
            self._stop_children().addCallback(self._withdrawn)

    def _withdrawn(self, _: Any) -> None:
        # A closed port leaves its connections open, and they would be served from the old state.
        close_connections_of_closed_ports(self.node.reactor)
        self._wait()
