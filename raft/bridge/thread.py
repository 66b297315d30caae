"""The background thread of a process, and calls into it.

Calls are passed in through a deque and results out through a list, with one wake-up for each batch.
No lock protects them, so finalizers, signal handlers and KeyboardInterrupt cannot leave one held.
Under gevent or eventlet the thread is a greenlet.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from types import CoroutineType
from typing import Any, Final, Generic, TypeVar

from attrs import define
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.bridge.reactor import SelectorReactor
from raft.errors import BadConfiguration, NotAppended, WrongThread

T = TypeVar("T")

EXIT_SECONDS: Final = 1.0
"""How long an exiting process waits for the releases (of locks, leases and items) in flight."""

DESCRIPTORS_CLOSED: Final = (
    "this process has closed the client's file descriptors; let it become a daemon before its "
    "first call to the cluster, or close the descriptors only after a fork"
)

_log = Logger()
_threads: Final[dict[int, ReactorThread]] = {}
"""The threads by process id. A child keeps its parent's, so that no finalizers run for them."""


class ReactorThread:
    """The background thread, which runs a private reactor.

    Attributes:
        is_inherited: whether it must do nothing, because it is a forked child's copy, or because
            the program has closed its descriptors.
        releases: the number of releases in flight, for which an exiting process waits.
    """

    def __init__(self, reactor: Any) -> None:
        self.reactor = reactor
        self.pid = os.getpid()
        self.is_inherited = False
        self.releases = 0
        self.finished: list[Call[Any]] = []
        self.lock_type = threading.Lock
        self._inbox: deque[Callable[[], object]] = deque()
        self._wait_number = 0
        self._woken_number = -1
        self._thread = threading.Thread(target=self._run, name="raft reactor", daemon=True)

    @property
    def is_running_here(self) -> bool:
        """Whether the caller is running in this thread, as a finalizer may be."""
        return threading.get_ident() == self._thread.ident

    def submit(self, function: Callable[[], object]) -> None:
        """Schedule `function` to be called in the thread."""
        if self.is_inherited:
            return
        self._inbox.append(function)
        number = self._wait_number
        if number != self._woken_number:
            self.reactor.wakeUp() if self.reactor.has_descriptors() else self.inherit()
            self._woken_number = number

    def begin(self, call: Call[Any]) -> None:
        """Schedule the start of a call for which the caller is about to wait."""
        self.submit(call.start)
        if self.is_inherited and self.pid == os.getpid():
            call.give_up(BadConfiguration(DESCRIPTORS_CLOSED))
            self._deliver()

    def finish(self, call: Call[Any]) -> None:
        """Queue the wake-up of a finished call's caller. This runs in the background thread."""
        self.finished.append(call)

    def release(self, function: Callable[[], object]) -> None:
        """Schedule `function` as a release, which process exit waits for. Its result is dropped."""
        self.submit(Call(self, function, is_release=True).start)

    def _run(self) -> None:
        while not self.is_inherited:
            try:
                self._iterate() if self.reactor.has_descriptors() else self.inherit()
            except Exception:
                if not self.is_inherited:
                    _log.failure("Unhandled error in the background thread")
        # A greenlet in a forked child must not return, because `threading` has forgotten it and
        # would fail. A reactor without descriptors must live on, or its selector would close one.
        while True:
            time.sleep(3600)

    def _iterate(self) -> None:
        inbox, reactor = self._inbox, self.reactor
        for _ in range(len(inbox)):
            inbox.popleft()()
        reactor.runUntilCurrent()
        if self.finished:
            self._deliver()
        # Increment before checking the inbox: a caller that saw the old number has already
        # appended.
        self._wait_number += 1
        reactor.doIteration(0 if inbox else reactor.timeout())

    def _deliver(self) -> None:
        finished, self.finished = self.finished, []
        by_loop: dict[asyncio.AbstractEventLoop, list[Call[Any]]] = {}
        for call in finished:
            if call.future is not None:
                by_loop.setdefault(call.future.get_loop(), []).append(call)
            elif call.lock is not None:
                call.lock.release()
        for loop, calls in by_loop.items():
            try:
                loop.call_soon_threadsafe(_wake_tasks, calls)
            except RuntimeError:
                # The loop is closed.
                for call in calls:
                    call.cancel()

    def flush(self) -> None:
        """Block until the releases in flight have finished, but for at most `EXIT_SECONDS`.

        A release is a call that gives up a lock, a lease or a queue item. This runs at process
        exit.
        """
        deadline = time.monotonic() + EXIT_SECONDS
        marks: list[None] = []
        self.submit(lambda: marks.append(None))
        while (not marks or self.releases) and time.monotonic() < deadline:
            time.sleep(0.001)

    def inherit(self) -> None:
        """Disable a forked child's copy, which under gevent would keep renewing the leases."""
        if not self.is_inherited:
            self.is_inherited = True
            self.reactor.close()


def current_thread() -> ReactorThread:
    """Return this process's background thread, starting it if necessary.

    Raises:
        NotAppended: the process is ending.
    """
    pid = os.getpid()
    thread = _threads.get(pid)
    if thread is not None and not thread.is_inherited:
        return thread
    if sys.is_finalizing():
        raise NotAppended("the process is ending")
    # Some application servers fork without running Python's fork hooks.
    _after_fork(keep=pid)
    made = ReactorThread(SelectorReactor())
    try:
        # An interrupt must not leave a thread registered that was never started.
        if (thread := _threads.setdefault(pid, made)) is not made:
            made.reactor.close()
            return thread
        made._thread.start()
    except BaseException as error:
        if made._thread.ident is None and _threads.get(pid) is made:
            del _threads[pid]
        if isinstance(error, RuntimeError):
            raise NotAppended(f"the background thread cannot start: {error}") from error
        raise
    return made


def _after_fork(keep: int = 0) -> None:
    for pid, thread in list(_threads.items()):
        if pid != keep:
            thread.inherit()
            # Move it to another key, because a descendant may get the same process id.
            _threads[-id(thread)] = _threads.pop(pid, thread)


def _at_exit() -> None:
    if (thread := _threads.get(os.getpid())) is not None:
        thread.flush()


atexit.register(_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


@define(eq=False, repr=False)
class Call(Generic[T]):
    """One call in the background thread, for which a thread or a task may wait.

    Creating it does not start it.
    """

    _thread: ReactorThread
    """The thread in which the function is called."""
    _function: Callable[..., Any]
    """Returns the result, a Deferred or a coroutine."""
    _undo: Callable[[Any], object] | None = None
    """Releases a result, such as a lock, that the caller no longer waits for."""
    _is_release: bool = False
    """Whether the call continues without its caller, and delays process exit."""
    _remote: Any = None
    """A `Remote` whose object the function gets as its argument."""
    _is_done: bool = False
    _has_result: bool = False
    _deferred: Deferred[Any] | None = None
    _result: Any = None
    _error: BaseException | None = None
    future: asyncio.Future[None] | None = None
    lock: threading.Lock | None = None

    def wait(self) -> T:
        """Start the call, block until it has finished, and return its result or raise its error.

        An interrupted call is abandoned. Where blocking is impossible, as in the background thread
        or at interpreter exit, a release is only scheduled, and any other call raises.
        """
        thread = self._thread
        if thread.is_running_here or thread.lock_type is not threading.Lock or sys.is_finalizing():
            self._without_waiting()
            return self.outcome()
        lock = self.lock = threading.Lock()
        lock.acquire()
        try:
            thread.begin(self)
            lock.acquire()
        except BaseException:
            self.abandon()
            raise
        return self.outcome()

    def _without_waiting(self) -> None:
        thread = self._thread
        if self._is_release:
            thread.submit(self.start)
            return
        if thread.is_running_here:
            raise WrongThread("a finalizer ran in the background thread, and cannot wait for it")
        if sys.is_finalizing():
            raise NotAppended("the process is ending")
        raise BadConfiguration(
            "gevent or eventlet has patched this process after its first call to the cluster; "
            "patch it before that call"
        )

    async def wait_async(self) -> T:
        """Start the call, and wait until it has finished. A cancelled call is abandoned."""
        try:
            await self.start_async()
        except BaseException:
            self.abandon()
            raise
        return self.outcome()

    def start_async(self) -> asyncio.Future[None]:
        """Start the call; return an asyncio future that completes when there is an `outcome`."""
        future = self.future = asyncio.get_running_loop().create_future()
        self._thread.begin(self)
        return future

    def outcome(self) -> T:
        """Return the result, or raise the error."""
        error, self._error = self._error, None
        if error is not None:
            try:
                raise error
            finally:
                # A cycle through this frame would keep the variables of all callers.
                del error
        result: T = self._result
        return result

    def abandon(self) -> None:
        """Cancel the call or undo its result, without blocking. A release is still carried out."""
        self._thread.submit(self.start if self._is_release else self.cancel)

    def start(self) -> None:
        """Call the function, unless that has been done. This runs in the background thread."""
        if self._is_done or self._deferred is not None:
            return
        self._thread.releases += self._is_release
        try:
            # Drop the closure now. Keeping it until the answer would cause more garbage
            # collections.
            remote, function, self._function = self._remote, self._function, _no_function
            result = function() if remote is None else function(remote.get(self._thread))
        except Exception:
            result = Failure()
        if type(result) is CoroutineType:
            result = Deferred.fromCoroutine(result)
        if isinstance(result, Deferred):
            self._deferred = result
            finish = self._finish
            result.addCallbacks(finish, finish)
        else:
            self._finish(result)

    def _finish(self, result: Any) -> None:
        if isinstance(result, Failure):
            self._error = result.value
        else:
            self._result, self._has_result = result, True
        self._is_done, self._deferred = True, None
        self._thread.releases -= self._is_release
        self._thread.finish(self)

    def give_up(self, error: Exception) -> None:
        """Fail a call whose thread is gone.

        A call that releases a lock, lease or item succeeds instead, as nothing is left to release.
        """
        self._finish(None if self._is_release else Failure(error))

    def cancel(self) -> None:
        """Cancel an abandoned call, or undo its result. This runs in the background thread."""
        if self._deferred is not None and not self._is_release:
            self._deferred.addBoth(lambda _: self.cancel()).cancel()
        elif self._undo is not None and self._has_result:
            undo, self._undo, result = self._undo, None, self._result
            Call(self._thread, lambda: undo(result), is_release=True).start()


def _no_function(*_: object) -> None:
    """Do nothing. This replaces a call's function once that has been called."""


def _wake_tasks(calls: list[Call[Any]]) -> None:
    for call in calls:
        if call.future is not None and not call.future.done():
            call.future.set_result(None)
