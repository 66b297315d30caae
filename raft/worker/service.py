"""The Twisted service that takes jobs, has their handlers run, and reports the outcomes."""

from __future__ import annotations

import logging
import math
from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, DeferredList, succeed

from raft.client import RaftClient
from raft.coordination import Coordination, Item
from raft.coordination.deferreds import Signal, unheard
from raft.errors import RaftError
from raft.worker.attempts import settle, take
from raft.worker.dispatch import Dispatcher
from raft.worker.executor import Executor

RETRY_SECONDS: Final = 1.0
WARNING_SECONDS: Final = 60.0
LONG_JOB_MINUTES: Final = 10

_log = logging.getLogger("raft.worker")


class WorkerService(Service):
    """See `Worker.service`. It can be started again after a stop."""

    def __init__(
        self, client: RaftClient, queues: list[Dispatcher], concurrency: int, stop_seconds: float
    ) -> None:
        self._client, self._slots, self._stop_seconds = client, queues * concurrency, stop_seconds
        self._run: _Run | None = None

    def startService(self) -> None:
        """Begin to take jobs. The cluster need not be up."""
        if not self.running:
            super().startService()  # type: ignore[no-untyped-call]
            self._run = _Run(self._client, self._slots)

    def stopService(self) -> Deferred[None]:
        """Take no more jobs, and fire when the running ones have ended or were given up."""
        super().stopService()  # type: ignore[no-untyped-call]
        return succeed(None) if self._run is None else self._run.stop(self._stop_seconds)


class _Run:
    """The service from one start to its stop. Each *slot* does one job after another."""

    def __init__(self, client: RaftClient, slots: list[Dispatcher]) -> None:
        # In the handlers' session, each request for a job would wait for their commands (rule C8).
        self._client = client._second_session()
        self._coordination, self._executor = Coordination(self._client), Executor(client)
        self._reactor = client.reactor
        self._is_stopping = self._has_given_up = self._has_stopped = False
        self._stopped = Signal()
        self._warned_at = -math.inf
        self._waiting: dict[Deferred[Any], None] = {}
        self._reminders: dict[Item, Any] = {}
        """The delayed call that logs a long job, for each running one."""
        self._slots = [Deferred.fromCoroutine(self._serve(each)) for each in slots]

    async def _serve(self, dispatcher: Dispatcher) -> None:
        settled: Deferred[Any] = succeed(None)
        while (item := await self._next_job(dispatcher.queue)) is not None:
            error = await self._attempt(dispatcher, item)
            if self._has_given_up:
                _log.warning("%s did not end before the stop, and is given up", _named(item))
                return
            if error is not None:
                _log.error("%s has failed", _named(item), exc_info=error)
            # This is not awaited, so that it shares a commit with the request for the next job.
            settled = unheard(settle(item, error).addCallback(_warn_if_lost, item))
        await settled

    def _takes_jobs(self) -> bool:
        return not (self._is_stopping or self._client.is_closed)

    async def _next_job(self, queue: str) -> Item | None:
        """Wait for a job through any outage, or return None at the stop."""
        while self._takes_jobs():
            try:
                item: Item | None = await self._until_stop(take(self._coordination, queue))
                return item
            except RaftError as error:
                if not self._takes_jobs():
                    break
                if (now := self._reactor.seconds()) >= self._warned_at + WARNING_SECONDS:
                    self._warned_at = now
                    _log.warning("The worker cannot take jobs, and keeps trying: %s", error)
            await self._until_stop(self._coordination._access.sleep(RETRY_SECONDS))
        return None

    async def _until_stop(self, waiting: Deferred[Any]) -> Any:
        self._waiting[waiting] = None
        try:
            return await waiting
        except CancelledError:
            return None
        finally:
            del self._waiting[waiting]

    async def _attempt(self, dispatcher: Dispatcher, item: Item) -> BaseException | None:
        """Run a job, and return its error or None."""
        self._remind(item, 0)
        try:
            handler = await dispatcher.prepare(item, self._coordination)
            return await self._executor.run(handler, item)
        except Exception as error:
            return error
        finally:
            if (reminder := self._reminders.pop(item)).active():
                reminder.cancel()

    def _remind(self, item: Item, minutes: int) -> None:
        if minutes:
            _log.warning("%s has been running for %d minutes", _named(item), minutes)
        self._reminders[item] = self._reactor.callLater(
            60 * LONG_JOB_MINUTES, self._remind, item, minutes + LONG_JOB_MINUTES
        )

    def stop(self, seconds: float) -> Deferred[None]:
        """Stop, after waiting up to `seconds` for the running jobs."""
        if not self._is_stopping:
            self._is_stopping = True
            Deferred.fromCoroutine(self._stop(seconds))
        return succeed(None) if self._has_stopped else self._stopped.wait()

    async def _stop(self, seconds: float) -> None:
        _log.info("The worker stops after its %d running job(s)", len(self._reminders))
        for waiting in list(self._waiting):
            waiting.cancel()
        limit = unheard(self._coordination._access.sleep(seconds))
        DeferredList(self._slots).addCallback(lambda _: limit.cancel())
        await limit
        self._has_given_up = True
        for slot in self._slots:
            slot.cancel()
        self._executor.close()
        await self._coordination.close()
        await self._client.close()
        self._has_stopped = True
        self._stopped.fire()


def _named(item: Item) -> str:
    return f"Attempt {item.attempt} at job {item.id} of the queue {item.queue!r}"


def _warn_if_lost(was_running: bool, item: Item) -> None:
    if not was_running:
        _log.warning("%s was no longer this worker's at its end; it may run again", _named(item))
