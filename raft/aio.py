"""The client and the recipes for asyncio programs, on any event loop.

For example::

    async with AsyncClient(addresses) as client, AsyncCoordination(client) as coordination:
        async with coordination.lock("report") as hold:
            ...

They have the methods of `raft.RaftClient` and `raft.coordination.Coordination`. A method that
returns a Deferred there is a coroutine here, and `lost` is an `asyncio.Future`. Cancelling a task
cancels its request. The connections live in a thread of their own.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterable
from typing import Any, Self

from attrs import evolve

from raft.client import RaftClient
from raft.coordination import Coordination
from raft.coordination.bridge import Errand, StandIn, private_reactor
from raft.errors import BadConfiguration, LeaseInDoubt

__all__ = ["AsyncClient", "AsyncCoordination"]


class AsyncStandIn(StandIn):
    """A client or recipe whose calls are awaited."""

    def _stand_in(self, original: object) -> StandIn:
        return AsyncStandIn(self._reactor, original)

    async def _wait(self, method: str, /, *args: object, **named: object) -> Any:
        errand = self._errand(method, *args, **named)
        try:
            return self._outside(await asyncio.wrap_future(errand.future))
        except asyncio.CancelledError:
            errand.abandon()
            raise

    def _future(self, errand: Errand) -> asyncio.Future[None]:
        future = asyncio.wrap_future(errand.future)
        future.add_done_callback(lambda _: errand.abandon())
        return future

    async def _run(self, function: Callable[..., Any], /, *args: object, **named: object) -> Any:
        async with AsyncStandIn(self._reactor, evolve(self._original)) as hold:
            # The grant may have waited for a blocked loop.
            hold.check()
            result = function(*args, **named)
            if not inspect.isawaitable(result):
                return result
            work = asyncio.ensure_future(result)
            alarm = asyncio.ensure_future(hold.lease.when_uncertain())
            alarm.add_done_callback(lambda _: work.cancel())
            try:
                return await work
            except asyncio.CancelledError:
                if not alarm.done():
                    raise
                hold.check()
                raise LeaseInDoubt(f"the work under {hold.name} was cancelled") from None
            finally:
                alarm.cancel()

    async def __aenter__(self) -> Any:
        return await self._wait("__aenter__")

    async def __aexit__(self, *error: object) -> None:
        # What is held is given back, even if the task is cancelled once more.
        await asyncio.wrap_future(self._errand("__aexit__", *error).future)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        return await self._wait("__anext__")


class AsyncClient(AsyncStandIn):
    """A `raft.RaftClient` for asyncio, with the same arguments. `async with` closes it."""

    def __init__(self, endpoints: str | Iterable[str], **options: Any) -> None:
        reactor = private_reactor()
        making = Errand(reactor, lambda: RaftClient(endpoints, reactor=reactor, **options))
        super().__init__(reactor, making.future.result())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()


class AsyncCoordination(AsyncStandIn):
    """A `raft.coordination.Coordination` for asyncio. `async with` closes it."""

    def __init__(self, client: AsyncClient, *, lease_seconds: float = 10.0) -> None:
        if not isinstance(client, AsyncClient):
            raise BadConfiguration("client: give an AsyncClient")
        reactor, inner = client._reactor, client._original
        making = Errand(reactor, lambda: Coordination(inner, lease_seconds=lease_seconds))
        super().__init__(reactor, making.future.result())
