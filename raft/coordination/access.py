"""How the recipes reach the machine: two clients, typed refusals, and tasks that end together."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Coroutine
from operator import attrgetter
from random import Random
from typing import Any, Final, TypeVar

from twisted.internet.defer import CancelledError, Deferred, fail, passthru
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.client import RaftClient
from raft.client.checks import checked_timeout
from raft.coordination.blocks import GRACE_SECONDS, ErrorType
from raft.coordination.deferreds import Linger, Slots, Turnstile, shielded, unheard
from raft.errors import (
    BadCommand,
    CommandError,
    HistoryGone,
    LeaseLost,
    LimitReached,
    NotAppended,
    RaftError,
    Refused,
    SessionExpired,
    Timeout,
)
from raft.runtime.monotonic_reactor import MonotonicReactor
from raft.runtime.rate_limited_log import RateLimitedLog

_log = Logger()

T = TypeVar("T")
Work = Coroutine[Deferred[Any], Any, T]
Request = Callable[[object, float | None], Deferred[Any]]
Convert = Callable[[Any], Any]

PAUSE_SECONDS: Final = 0.1
"""The pause before a request is repeated."""

WATCH_PACE: Final = (100, 0.01)
"""Questions of watches, and seconds for them. A change reaches all before most ask again."""

LINGER_SECONDS: Final = 0.001
"""How long a lock request that has to wait anyway is held back, to share a release's commit."""

READY_TRIES: Final = 50
"""How often a request is repeated that a cluster refuses because it was just restored."""

_value: Final = attrgetter("value")


def typed(error: CommandError) -> RaftError:
    """Return the error that stands for a refusal of the machine."""
    if error.reason == "no-lease":
        return LeaseLost(error.detail)
    if error.reason == "history-gone":
        return HistoryGone(int(error.detail))
    return LimitReached(error.detail) if error.reason == "full" else error


class Access:
    """The way to one cluster.

    Attributes:
        client: the application's. Its session keeps commands in order, and applies each once.
        express: a second client. Renewals would wait behind all earlier writes of the first.
        clock: provides `IReactorTime`.
        opens_leases: false once closing has begun.
        turnstile: for the questions of watches.
        lines: limit the requests that wait in the cluster, by verb and name.
        chance: for the ids of requests. Asking the system for each would hand the GIL on.
        linger: holds a lock request back until the next release, if an earlier one is blocked.
    """

    def __init__(self, client: RaftClient, clock: Any) -> None:
        self.client = client
        self.express = client.twin(PAUSE_SECONDS)
        self.clock = clock
        self.opens_leases = True
        self.turnstile = Turnstile(clock, *WATCH_PACE)
        self.lines: dict[tuple[str, str], Slots] = {}
        self.linger = Linger(clock, LINGER_SECONDS)
        self.rng = Random(secrets.token_bytes(32))
        self._write, self._read, self._on_refusal = client.write, client.read, self._refused
        self._tasks: dict[Deferred[Any], None] = {}
        self._complaints = RateLimitedLog(_log, clock.seconds)

    @property
    def is_closed(self) -> bool:
        """Whether this, or the application's client, was closed."""
        return self.express.is_closed

    def write(self, *command: object, timeout: float | None = None) -> Deferred[Any]:
        """Apply a command once."""
        return self._ask(self._write, list(command), timeout, passthru, READY_TRIES)

    def write_in_line(self, command: list[object], timeout: float) -> Deferred[Any]:
        """Do as `write` does, but in a batch that the requests for places can share."""
        return self._ask(self.client.write_indexed, command, timeout, _value, READY_TRIES)

    def read(self, *query: object, then: Convert = passthru) -> Deferred[Any]:
        """Answer a query from the present state; `then` converts the answer."""
        return self._ask(self._read, list(query), None, then, READY_TRIES)

    def _ask(
        self, method: Request, words: list[object], timeout: float | None, then: Convert, tries: int
    ) -> Deferred[Any]:
        """Make a request, and give its refusal a type.

        On this hot path each object that lives until the answer costs garbage collections.
        """
        if self.express.is_closed:
            return fail(closed_error())
        again = (method, words, timeout, then, tries)
        return method(words, timeout).addCallbacks(then, self._on_refusal, errbackArgs=again)

    def _refused(self, failure: Failure, *asked: Any) -> Deferred[Any]:
        failure.trap(CommandError)
        error: Any = failure.value
        method, words, timeout, then, tries = asked
        if error.reason != "not-ready" or not tries:
            raise typed(error)
        paused = self.sleep(PAUSE_SECONDS)
        return paused.addCallback(lambda _: self._ask(method, words, timeout, then, tries - 1))

    async def insist(
        self, request: Callable[[], Deferred[T]], is_wanted: Callable[[], bool] = lambda: True
    ) -> T:
        """Repeat a request that may take effect twice, until it is answered or refused."""
        while True:
            try:
                return await request()
            except RaftError as error:
                if self.is_closed or not is_wanted() or not _may_pass(error):
                    raise typed(error) if isinstance(error, CommandError) else error from None
                self._complaints.warn("Coordination waits for the cluster: {error}", error=error)
            await self.sleep(PAUSE_SECONDS)

    async def clean_up(self, release: Callable[[], Deferred[Any]], kind: ErrorType) -> None:
        """Call `release` for a block that ends with an exception, and wait for it only briefly."""
        if kind is GeneratorExit:
            # The coroutine may not wait. And if the garbage collector closes it, this runs in any
            # thread, or in the middle of the client's own code.
            if isinstance(self.clock, MonotonicReactor):
                self.clock.callFromThread(lambda: unheard(release()))
            elif not self.is_closed:
                self.clock.callLater(0, lambda: unheard(release()))
            return
        waiting = shielded(unheard(release()))
        await waiting.addTimeout(GRACE_SECONDS, self.clock, lambda *_: None)

    def sleep(self, seconds: float) -> Deferred[None]:
        """Fire after `seconds`."""
        return deferLater(self.clock, max(0.0, seconds))

    def run(self, work: Work[T], timeout: float | None = None) -> Deferred[T]:
        """Run a coroutine that `close` ends; after `timeout` it fails with `Timeout`."""
        try:
            if timeout is not None:
                checked_timeout(timeout)
        except BadCommand as error:
            work.close()
            return fail(error)
        task = self.track(Deferred.fromCoroutine(work))
        return task if timeout is None else task.addTimeout(timeout, self.clock, self._timed_out)

    def _timed_out(self, result: Any, seconds: float) -> Any:
        """Blame the cluster if the client cannot reach it, and otherwise those who came first."""
        if isinstance(result, Failure) and result.check(CancelledError):
            cause = self.client._last_error()
            error = Timeout.because(cause) if cause else Timeout(False, "nothing was granted")
            raise error.after(seconds)
        return result

    def track(self, task: Deferred[T]) -> Deferred[T]:
        """Let `close` end a Deferred."""
        self._tasks[task] = None
        task.addBoth(self._ended, task)
        if self.is_closed:
            task.cancel()
        return task

    def _ended(self, result: Any, task: Deferred[Any]) -> Any:
        del self._tasks[task]
        if isinstance(result, Failure) and result.check(CancelledError) and self.is_closed:
            raise closed_error()
        return result

    def close(self) -> Deferred[None]:
        """End all tasks, and close the second client."""
        closed = self.express.close()
        for task in list(self._tasks):
            if task in self._tasks:
                task.cancel()
        self.turnstile.stop()
        self.linger.flush()
        return closed


def closed_error() -> NotAppended:
    """Return the error of a call that comes too late."""
    return NotAppended("the Coordination or its client is closed")


def _may_pass(error: RaftError) -> bool:
    if isinstance(error, CommandError):
        return error.reason == "not-ready"
    return isinstance(error, SessionExpired) or not isinstance(error, Refused)
