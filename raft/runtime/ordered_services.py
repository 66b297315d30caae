"""Services that stop one after the other, so that one that writes stops before its node.

Twisted's `MultiService` stops all of its children at the same moment. The node would then refuse
writes while tasks still have to record that they are done, and those tasks would run again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from twisted.application.service import IService, MultiService
from twisted.internet import defer
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger

from raft.runtime.arguments import require_seconds
from raft.runtime.monotonic_reactor import monotonic_reactor

PATIENCE_SECONDS: Final = 30.0
"""The default timeout for stopping one service."""

_log = Logger()


class OrderedServices(MultiService):
    """Starts its children in the order in which they were added, and stops them in reverse.

    Each child is stopped once the previous one has stopped or timed out.

        services = OrderedServices()
        services.setServiceParent(application)
        node.setServiceParent(services)
        tasks.setServiceParent(services)  # stops first, while the node still takes writes
    """

    def __init__(self, patience_seconds: float = PATIENCE_SECONDS) -> None:
        """Wait at most `patience_seconds` for each service to stop, then continue with the next."""
        super().__init__()  # type: ignore[no-untyped-call]
        require_seconds("patience_seconds", patience_seconds)
        self.patience_seconds = patience_seconds

    if TYPE_CHECKING:  # Twisted does not annotate these, so strict programs could not call them.

        def setServiceParent(self, parent: object) -> None:
            """Become a child of an application or of another service."""

        def startService(self) -> None:
            """Start the children in the order in which they were added."""

    def stopService(self) -> Deferred[None]:
        """Stop the children one after the other; fire when the last one has stopped.

        Cancelling ends only the wait.
        """
        from twisted.internet import reactor

        self.running = 0
        stopped: Deferred[None] = Deferred()
        Deferred.fromCoroutine(self._stop(list(self), reactor)).addBoth(stopped.callback)
        return stopped

    async def _stop(self, services: list[IService], reactor: object) -> None:
        for service in reversed(services):
            stopping: Deferred[object] = maybeDeferred(service.stopService)
            try:
                await stopping.addTimeout(self.patience_seconds, monotonic_reactor(reactor))
            except defer.TimeoutError:
                _log.warn(
                    "{service} has not stopped within {seconds} s; stopping the remaining services",
                    service=service.name or type(service).__name__,
                    seconds=self.patience_seconds,
                )
            except Exception:
                _log.failure("{service} failed while stopping", service=type(service).__name__)
