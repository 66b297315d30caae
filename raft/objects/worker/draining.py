"""`Worker.drain`, which runs the ready jobs of a simulated cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context, copy_context
from typing import Any, Protocol

from twisted.internet.defer import Deferred

from raft.aio import AsyncItem
from raft.blocking import BlockingCoordination
from raft.coordination import Item
from raft.coordination.finishing import error_text
from raft.coordination.recipes import RemoteCoordination
from raft.objects.worker.attempts import Attempt, settle, take
from raft.objects.worker.contexts import job_context
from raft.objects.worker.dispatch import Dispatcher
from raft.objects.worker.shared_session import SharedSession


class SimulatedCluster(Protocol):
    """What a worker needs of an `InProcessCluster`."""

    def blocking_coordination(self) -> BlockingCoordination:
        """Return a new client, whose calls advance the simulated time."""
        ...


def drain(cluster: SimulatedCluster, dispatchers: list[Dispatcher]) -> int:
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
    context = job_context(copy_context())
    error = None
    errors: list[BaseException] = []

    def in_reactor(work: Callable[[Any], Any]) -> Any:
        return remote.call(lambda inner: context.run(Deferred.fromCoroutine, work(inner))).wait()

    try:
        handler = in_reactor(lambda inner: dispatcher.prepare(item, inner))
        session = remote.bound(SharedSession(remote.client.get()))
        attempt = Attempt(handler, item, session, lambda _, raised: errors.append(raised))
        if handler.item_class is Item:
            in_reactor(lambda _: attempt.run_in_reactor())
        elif handler.item_class is AsyncItem:
            run_async(attempt.run_in_asyncio(), context)
        else:
            # In the test's own thread, the handler shares the test's database transaction.
            job_context(context, has_own_thread=True).run(attempt.run_blocking)
        if errors:
            raise errors.pop()
    except BaseException as raised:
        error = error_text(raised)
        raise
    finally:
        remote.call(lambda _: settle(item, error)).wait()


@contextmanager
def _event_loop() -> Iterator[Callable[[Any, Context], object]]:
    """Yield a function that runs a coroutine in another thread, as the test may be in a loop."""
    runner = asyncio.Runner()
    with ThreadPoolExecutor(1) as pool:
        try:
            yield lambda work, context: pool.submit(runner.run, work, context=context).result()
        finally:
            pool.submit(runner.close)
