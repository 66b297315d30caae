"""One attempt at a job, which runs in the same way in a service and in `drain`."""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from attrs import define
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from raft.bridge.remote import Bound
from raft.coordination import Coordination, Item
from raft.coordination.finishing import error_text
from raft.coordination.machine.checks import LONGEST_SECONDS
from raft.errors import Timeout
from raft.objects.worker.database_errors import shows_broken_connection
from raft.objects.worker.handlers import Handler
from raft.objects.worker.shared_session import SharedSession
from raft.runtime.application_log import logger

POLL_SECONDS: Final = 0.01
"""The interval for checking on a `finishing` call that a handler has left in flight."""


def log() -> logging.Logger:
    """Return the logger of workers."""
    return logger("raft.worker")


@define(eq=False)
class Attempt:
    """A call of a handler. It lasts until the job's `finishing` call, if any, has ended.

    Attributes:
        report: gets the error, in the handler's thread and context.
        error: why the attempt has failed, once it has. The exception itself would form a reference
            cycle that keeps the handler's variables.
        has_broken_connection: whether it has failed on an unusable database connection.
        has_succeeded: whether the job may be removed.
    """

    handler: Handler
    item: Item
    session: Bound[SharedSession]
    report: Callable[[Item, BaseException], None]
    error: str | None = None
    has_broken_connection: bool = False
    has_succeeded: bool = False

    def run_blocking(self) -> None:
        """Run a handler that takes a `BlockingItem`."""
        try:
            self.handler.call(self.item, self.session)
            for seconds in self._waits():
                time.sleep(seconds)
        except BaseException as error:
            self._fail(error)

    async def run_in_asyncio(self) -> None:
        """Run a handler that takes an `AsyncItem`."""
        try:
            await self.handler.call(self.item, self.session)
            if not self.item.is_settled:
                # This starts a task that the handler has just created for its call.
                await asyncio.sleep(0)
            for seconds in self._waits():
                await asyncio.sleep(seconds)
        except BaseException as error:
            self._fail(error)

    async def run_in_reactor(self) -> None:
        """Run a handler that takes an `Item`."""
        try:
            # `maybeDeferred` would give a coroutine another context than that of the report.
            result = self.handler.call(self.item, self.session)
            while inspect.isawaitable(result):
                result = await result
            if isinstance(result, Failure):
                result.raiseException()
            if not self.item.is_settled and self.item._finishing.is_required:
                # A Deferred keeps a caught `Refusal` until its running callback has returned.
                await self.item._place.access.sleep(0)
            for seconds in self._waits():
                await self.item._place.access.sleep(seconds)
        except GeneratorExit:
            raise
        except BaseException as error:
            self._fail(error)

    def _waits(self) -> Iterator[float]:
        """Yield delays while a `finishing` call is in flight; raise unless it has succeeded."""
        finishing = self.item._finishing
        if finishing.is_required:
            while finishing.running and not self.item.is_settled:
                yield POLL_SECONDS
            if not self.item.is_settled:
                raise finishing.error()
        self.has_succeeded = True

    def _fail(self, error: BaseException) -> None:
        self.error = error_text(error)
        if issubclass(type(error), Timeout):
            # Without jitter, it would meet a job that blocks the cluster in each of its attempts.
            self.item._delay *= self.item._place.access.rng.uniform(1, 1.5)
        # The attributes of an application's exception may raise anything.
        with suppress(Exception):
            self.has_broken_connection = shows_broken_connection(error)
        self.report(self.item, error)


def take(coordination: Coordination, queue: str) -> Deferred[Item]:
    """Wait for a job, which is this worker's for as long as its lease lasts."""
    return coordination.queue(queue, backoff=True).get(seconds=LONGEST_SECONDS)


def settle(item: Item, error: str | None) -> Deferred[bool]:
    """Finish or retry a job, unless its handler has; fire with False if it was taken back."""
    item._finishing.forget_error()
    if item.is_settled:
        return succeed(True)
    return item.done() if error is None else item._fail(error)
