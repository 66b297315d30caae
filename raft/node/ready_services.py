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
from raft.runtime.ordered_services import OrderedServices
from raft.runtime.twisted_internals import close_connections_of_closed_ports

_log = Logger()

STOP_SECONDS: Final = 10.0
"""The timeout for stopping one child. The unit for systemd gives the whole process 20 seconds."""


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
        while self._unstarted and self.running:
            child = self._unstarted[0]
            try:
                child.privilegedStartService()
                started = child.startService()
            except Exception:
                self._start_failed(Failure())
                return
            del self._unstarted[0]
            maybeDeferred(lambda it: it, started).addErrback(self._failed_later)

    def _failed_later(self, failure: Failure) -> None:
        # A stop may cancel a start that is still in progress.
        if self.running:
            self._start_failed(failure)

    def _stop_children(self) -> Deferred[None]:
        if self.running:
            self.running = 0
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
