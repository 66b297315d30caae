"""`BlockingCoordination`: the recipes for programs that wait. A thread renews their leases."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any, Self

from attrs import evolve

from raft.client import RaftClient
from raft.coordination import Coordination
from raft.coordination.bridge import Errand, StandIn, private_reactor


class BlockingStandIn(StandIn):
    """A recipe whose calls wait."""

    def _stand_in(self, original: object) -> StandIn:
        return BlockingStandIn(self._reactor, original)

    def _wait(self, method: str, /, *args: object, **named: object) -> Any:
        return self._call(method, *args, **named)

    def _future(self, errand: Errand) -> Future[None]:
        return errand.future

    def _run(self, function: Callable[..., Any], /, *args: object, **named: object) -> Any:
        with BlockingStandIn(self._reactor, evolve(self._original)):
            return function(*args, **named)

    def __enter__(self) -> Any:
        return self._call("__aenter__")

    def __exit__(self, *error: object) -> None:
        # A child that leaves the block after a fork releases nothing of its parent.
        if self._reactor.pid == os.getpid():
            self._call("__aexit__", *error)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        try:
            return self._call("__anext__")
        except StopAsyncIteration:
            raise StopIteration from None


class BlockingCoordination(BlockingStandIn):
    """A `raft.coordination.Coordination` whose calls wait; threads may share it.

    Write `with` and `for` in place of `async with` and `async for`. `lost` is a
    `concurrent.futures.Future`. Nothing interrupts your code at a doubt, so call `hold.check()`.
    """

    def __init__(
        self, endpoints: str | Iterable[str], *, lease_seconds: float = 10.0, **options: Any
    ) -> None:
        """Connect to nothing yet; `options` are those of `raft.RaftClient`."""
        reactor = private_reactor()

        def make() -> Coordination:
            self._client = RaftClient(endpoints, reactor=reactor, **options)
            return Coordination(self._client, lease_seconds=lease_seconds)

        super().__init__(reactor, Errand(reactor, make).future.result())

    def close(self) -> None:
        """Release everything, and close the connections."""
        if self._reactor.pid == os.getpid():
            self._call("close")
            Errand(self._reactor, self._client.close).future.result()

    def __exit__(self, *error: object) -> None:
        self.close()
