"""The number of jobs that a worker requests from one queue.

The cluster gives a job to the request that has waited longest. So an idle worker keeps only one
request, and idle workers take turns. Each job that arrives adds a *slot*, which does one job after
another, and ends when the queue has stayed empty.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from itertools import islice
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred

from raft.coordination import Coordination, Item
from raft.coordination.deferreds import unheard
from raft.coordination.waiters import AT_QUEUE
from raft.errors import RaftError
from raft.objects.worker.attempts import take

IDLE_SECONDS: Final = 0.25
"""How long a second request may wait at an empty queue."""
RETRY_SECONDS: Final = 1.0
DOUBLING_SLOTS: Final = 4
"""From this many slots on, a job adds two, so that a high concurrency is reached in few commits."""


class Slots:
    """Up to `limit` slots, in each of which `serve` calls `next_job` until that returns None."""

    def __init__(
        self,
        coordination: Coordination,
        queue: str,
        limit: int,
        serve: Callable[[Slots], Coroutine[Any, Any, None]],
        warn: Callable[[RaftError], None],
    ) -> None:
        self._coordination = coordination
        self._access = coordination._access
        self._queue = queue
        self._limit = limit
        self._serve = serve
        self._warn = warn
        self._count = 0
        self._is_stopping = False
        self._tasks: dict[Deferred[None], None] = {}
        self._waiting: dict[Deferred[Any], None] = {}
        self._is_shrinking = False

    def add(self) -> None:
        """Start one more slot, unless the limit is reached."""
        if self._count < self._limit:
            self._count += 1
            task = Deferred.fromCoroutine(self._serve(self))
            self._tasks[task] = None
            task.addBoth(lambda result: self._tasks.pop(task) or result)

    def stop(self) -> list[Deferred[None]]:
        """Request no more jobs, and return the slots that have yet to end."""
        self._is_stopping = True
        for waiting in list(self._waiting):
            waiting.cancel()
        return list(self._tasks)

    async def next_job(self) -> Item | None:
        """Wait for a job through any outage, or return None if the slot must end."""
        try:
            item = await self._take()
        except CancelledError:
            self._count -= 1
            return None
        for _ in range(1 if self._count < DOUBLING_SLOTS else 2):
            self.add()
        return item

    def _takes_jobs(self) -> bool:
        return not (self._is_stopping or self._access.client.is_closed)

    async def _take(self) -> Item:
        while self._takes_jobs():
            try:
                item: Item = await self._wait(take(self._coordination, self._queue))
                return item
            except RaftError as error:
                if not self._takes_jobs():
                    break
                self._warn(error)
            await self._wait(self._access.sleep(RETRY_SECONDS))
        raise CancelledError

    async def _wait(self, waiting: Deferred[Any]) -> Any:
        self._waiting[waiting] = None
        if len(self._waiting) > 1 and not self._is_shrinking:
            self._is_shrinking = True
            unheard(self._access.run(self._shrink()))
        try:
            return await waiting
        finally:
            del self._waiting[waiting]

    async def _shrink(self) -> None:
        """End all idle slots but the one that has waited longest."""
        while len(self._waiting) > 1:
            # A request without an answer shows that the cluster is slow, not that it has no job.
            line = self._access.lines.get((AT_QUEUE[0], self._queue))
            idle = list(islice(self._waiting, len(line.blocked) if line else 0))
            await self._access.sleep(IDLE_SECONDS)
            for waiting in [each for each in idle if each in self._waiting][1:]:
                waiting.cancel()
        self._is_shrinking = False
