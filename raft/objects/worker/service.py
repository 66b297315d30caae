"""The Twisted service that takes jobs, has their handlers run, and reports the outcomes."""

from __future__ import annotations

import math
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, NamedTuple

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, DeferredList, succeed
from twisted.python.failure import Failure

from raft.aio import AsyncItem
from raft.blocking import BlockingItem
from raft.client import RaftClient
from raft.coordination import Coordination, Item
from raft.coordination.deferreds import Signal, unheard
from raft.coordination.finishing import error_text
from raft.errors import RaftError
from raft.objects.worker.attempts import Attempt, log, settle
from raft.objects.worker.contexts import job_context
from raft.objects.worker.database_errors import remedy_for
from raft.objects.worker.dispatch import Dispatcher
from raft.objects.worker.django_connections import warn_of_old_asgiref
from raft.objects.worker.executor import Executor
from raft.objects.worker.slots import Slots

WARNING_SECONDS: Final = 60.0
CONNECT_SECONDS: Final = 5.0
"""How long a starting worker looks for the leader before it warns."""
LONG_JOB_MINUTES: Final = 10


class Settings(NamedTuple):
    """The arguments of `Worker`, and what `raft worker` adds."""

    concurrency: int
    stop_seconds: float
    lease_seconds: float
    note_threads: Callable[[int, int], None] = lambda _lease, _count: None
    """Gets the lease's id and the number of jobs in threads, as each job begins and ends."""


class WorkerService(Service):
    """See `Worker.service`. It can be started again after a stop."""

    def __init__(self, client: RaftClient, queues: list[Dispatcher], settings: Settings) -> None:
        self._start = partial(_Run, client, queues, settings, job_context(copy_context()))
        self._stop_seconds = settings.stop_seconds
        self._run: _Run | None = None

    def startService(self) -> None:
        """Begin to take jobs. The cluster need not be up."""
        if not self.running:
            super().startService()  # type: ignore[no-untyped-call]
            warn_of_old_asgiref()
            self._run = self._start()

    def stopService(self) -> Deferred[None]:
        """Take no more jobs, and fire when the running ones have ended or were given up."""
        super().stopService()  # type: ignore[no-untyped-call]
        return succeed(None) if self._run is None else self._run.stop(self._stop_seconds)


class _Run:
    """The service from one start to its stop."""

    def __init__(
        self, client: RaftClient, queues: list[Dispatcher], settings: Settings, context: Context
    ) -> None:
        # In the handlers' session, each request for a job would wait for their commands (rule C8).
        self._client = client._second_session()
        self._coordination = Coordination(self._client, lease_seconds=settings.lease_seconds)
        self._executor = Executor(client)
        self._context = context
        self._lease_hint = (
            f". A worker loses its jobs if it cannot renew its lease for {settings.lease_seconds:g}"
            " s; if busy handlers delay that, raise Worker(lease_seconds=) or lower its concurrency"
        )
        self._reactor = client.reactor
        self._note_threads, self._thread_count = settings.note_threads, 0
        self._is_stopping = self._has_given_up = self._has_stopped = False
        self._stopped = Signal()
        self._warned_at = -math.inf
        self._reminders: dict[Item, Any] = {}
        """The delayed call that logs a long job, for each running one."""
        self._slots = [
            Slots(
                self._coordination,
                it.queue,
                settings.concurrency,
                partial(self._serve, it),
                self._warn,
            )
            for it in queues
        ]
        for slots in self._slots:
            slots.add()
        # A request for a job fails only after the client's timeout, which may be a minute.
        self._client.leader(CONNECT_SECONDS).addErrback(self._warn_of_start)

    def _warn_of_start(self, failure: Failure) -> None:
        if isinstance(failure.value, RaftError) and not (
            self._is_stopping or self._client.is_closed
        ):
            self._warn(failure.value)

    async def _serve(self, dispatcher: Dispatcher, slots: Slots) -> None:
        settled: Deferred[Any] = succeed(None)
        while (item := await slots.next_job()) is not None:
            item._lease_hint = self._lease_hint
            error = await self._attempt(dispatcher, item)
            if self._has_given_up:
                log().warning("%s did not end before the stop, and is given up", _named(item))
                return
            # This is not awaited, so that it shares a commit with the request for the next job.
            settled = unheard(settle(item, error).addCallback(_warn_if_lost, item))
        await settled

    def _warn(self, error: RaftError) -> None:
        if (now := self._reactor.seconds()) >= self._warned_at + WARNING_SECONDS:
            self._warned_at = now
            log().warning("The worker cannot take jobs, and keeps trying: %s", error)

    def _report(self, item: Item, error: BaseException) -> None:
        if self._has_given_up:
            return
        try:
            _log_failure(item, error)
        except Exception as fault:
            # A faulty log handler must neither end the slot nor hide the job's error.
            with suppress(Exception):
                trace = "".join(traceback.format_exception(error))
                sys.stderr.write(f"{_named(item)} has failed; logging raised {fault!r}\n{trace}")

    def _report_from_asyncio(self, item: Item, error: BaseException) -> None:
        try:
            if not self._has_given_up:
                _log_failure(item, error)
        except Exception:
            # A log handler that uses Django's database works only outside the loop.
            self._reactor.callFromThread(copy_context().run, self._report, item, error)

    async def _attempt(self, dispatcher: Dispatcher, item: Item) -> str | None:
        """Run a job, and return its error or None."""
        self._remind(item, 0)
        context = job_context(self._context)
        try:
            # The job's class may have validators, which are the application's code too.
            preparing = dispatcher.prepare(item, self._coordination)
            handler: Any = await context.run(Deferred.fromCoroutine, preparing)
            report = self._report_from_asyncio if handler.item_class is AsyncItem else self._report
            attempt = Attempt(handler, item, self._executor.session, report)
            self._count_threads(count := int(handler.item_class is BlockingItem))
            try:
                await self._executor.run(attempt, context)
            finally:
                self._count_threads(-count)
            if not attempt.has_succeeded and attempt.error is None:
                raise CancelledError("the job's task was cancelled before its handler began")
            return attempt.error
        except Exception as error:
            context.copy().run(self._report, item, error)
            return error_text(error)
        finally:
            if (reminder := self._reminders.pop(item)).active():
                reminder.cancel()

    def _count_threads(self, change: int) -> None:
        self._thread_count += change
        self._note_threads(self._coordination._shared.id, self._thread_count)

    def _remind(self, item: Item, minutes: int) -> None:
        if minutes:
            log().warning("%s has been running for %d minutes", _named(item), minutes)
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
        log().info("The worker stops after its %d running job(s)", len(self._reminders))
        running = [slot for slots in self._slots for slot in slots.stop()]
        limit = unheard(self._coordination._access.sleep(seconds))
        DeferredList(running).addCallback(lambda _: limit.cancel())
        await limit
        self._has_given_up = True
        for slot in running:
            slot.cancel()
        self._executor.close()
        await self._coordination.close()
        await self._client.close()
        self._has_stopped = True
        self._stopped.fire()


def _named(item: Item) -> str:
    return f"Attempt {item.attempt} at job {item.id} of the queue {item.queue!r}"


def _log_failure(item: Item, error: BaseException) -> None:
    remedy = ""
    # The attributes of an application's exception may raise anything.
    with suppress(Exception):
        remedy = remedy_for(error)
    if remedy:
        log().error("%s has failed. %s", _named(item), remedy, exc_info=error)
    else:
        log().error("%s has failed", _named(item), exc_info=error)


def _warn_if_lost(was_running: bool, item: Item) -> None:
    if not was_running:
        text = "%s was no longer this worker's at its end; it may run again%s"
        log().warning(text, _named(item), item._lease_hint)
