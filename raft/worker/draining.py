"""`Worker.drain`, which runs the ready jobs of a simulated cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import maybeDeferred

from raft.aio import AsyncItem
from raft.bridge.recipes import RemoteCoordination
from raft.coordination import Item
from raft.worker.attempts import settle, take
from raft.worker.dispatch import Dispatcher

if TYPE_CHECKING:
    from raft.testing import InProcessCluster


def drain(cluster: InProcessCluster, dispatchers: list[Dispatcher]) -> int:
    """See `Worker.drain`."""
    attempts: set[tuple[int, int]] = set()
    with cluster.blocking_coordination() as c, _event_loop() as run_async:
        while ready := [it for it in dispatchers if c.queue(it.queue).counts()["ready"]]:
            item = c._remote.call(lambda inner: take(inner, ready[0].queue)).wait()
            if (item.id, item.attempt) in attempts:
                # Its handler has called `leave`, and would get it again without end.
                c._remote.bound(item).call(Item.leave).wait()
                dispatchers.remove(ready[0])
            else:
                attempts.add((item.id, item.attempt))
                _attempt(c._remote, ready[0], item, run_async)
    return len(attempts)


def _attempt(
    remote: RemoteCoordination, dispatcher: Dispatcher, item: Item, run_async: Callable[..., object]
) -> None:
    client, error = remote.bound(remote.client.get()), None
    try:
        handler = remote.call(lambda inner: dispatcher.prepare(item, inner)).wait()
        if handler.item_class is Item:
            remote.call(lambda _: maybeDeferred(handler.call, item, client)).wait()
        elif handler.item_class is AsyncItem:
            run_async(handler.call(item, client))
        else:
            handler.call(item, client)
    except BaseException as raised:
        error = raised
        raise
    finally:
        remote.call(lambda _: settle(item, error)).wait()


@contextmanager
def _event_loop() -> Iterator[Callable[[Any], object]]:
    """Yield a function that runs a coroutine in another thread, as the test may be in a loop."""
    runner = asyncio.Runner()
    with ThreadPoolExecutor(1) as pool:
        try:
            yield lambda work: pool.submit(runner.run, work).result()
        finally:
            pool.submit(runner.close)
