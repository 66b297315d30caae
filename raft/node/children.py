"""The children of a node's `LeaderService` objects, which stop before the node gives up leading."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import deferLater

STOP_SECONDS: Final = 5.0
"""How long a leader goes on serving while a child stops."""


@define(eq=False)
class Children:
    """Stops the children before a planned change of leader, so that their last writes go through.

    Attributes:
        updates: each makes a running `LeaderService` check whether its child should run.
        stops: each stops a child that runs or is stopping, and fires when it has stopped.
        faults: each returns why a child that should run does not, or "".
        holds: the number of reasons for which no child may start.
    """

    reactor: Any
    updates: list[Callable[[], None]] = Factory(list)
    stops: list[Callable[[], Deferred[None]]] = Factory(list)
    faults: list[Callable[[], str]] = Factory(list)
    holds: int = 0

    async def stop(self, seconds: float = STOP_SECONDS) -> None:
        """Add a hold, and wait for at most `seconds` until all children have stopped."""
        self.holds += 1
        if stopping := [stop() for stop in list(self.stops)]:
            # The timeout cancels each wait, which leaves the children alone.
            await DeferredList(stopping, consumeErrors=True).addTimeout(seconds, self.reactor)
            # A child may have stopped within a turn, which must end first.
            await deferLater(self.reactor, 0)

    def before(self, transfer: Callable[[], Deferred[str]], seconds: float) -> Deferred[str]:
        """Stop the children, and then call `transfer`. If that fails, they start again."""

        async def run() -> str:
            try:
                await self.stop(min(seconds, STOP_SECONDS))
                return await transfer()
            finally:
                self.holds -= 1
                for update in list(self.updates):
                    update()

        return Deferred.fromCoroutine(run()) if self.stops else transfer()
