"""A reactor with a monotonic clock and threads of its own, for nodes and clients.

Twisted's reactors schedule delayed calls by the wall clock. If it is set back by an hour, all calls
are an hour late; if it is set forward, they all fire at once. They also resolve names in the pool
of ten threads that applications use, and wait for those threads when the process exits.
`monotonic_reactor` wraps a reactor so that calls fire on time, and gives it its own thread pool and
name resolver.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import cache, partial
from threading import get_ident
from typing import Any, Final

from twisted.internet.interfaces import IDelayedCall, IHostnameResolver, IReactorCore
from twisted.internet.task import Clock
from twisted.python.threadpool import ThreadPool
from zope.interface import directlyProvides, implementer, providedBy

from raft.errors import WrongThread
from raft.runtime.clock import elapsed_seconds
from raft.runtime.name_resolver import NameResolver
from raft.runtime.own_threads import OwnThread
from raft.runtime.twisted_internals import is_default_resolver

LOOK_SECONDS: Final = 0.2
"""How often the reactor's clock is checked. Setting it back delays calls by at most this long."""

STEP_SECONDS: Final = 0.02
"""The jump of the reactor's clock from which delayed calls are rescheduled."""

EARLY_SECONDS: Final = 0.001
"""How early a call may fire, to allow for drift between the two clocks."""

MOST_THREADS: Final = 10


def monotonic_reactor(reactor: Any) -> Any:
    """Wrap a real `reactor` in a `MonotonicReactor`; return a simulated one unchanged."""
    is_real = IReactorCore.providedBy(reactor) and not isinstance(reactor, Clock)
    return _wrapped(reactor) if is_real and not isinstance(reactor, MonotonicReactor) else reactor


def check_thread(reactor: Any, what: str) -> None:
    """Raise `WrongThread` if `reactor` is a real one that runs in another thread.

    `what` is the subject of the error's message. Only a `MonotonicReactor` that has begun to run is
    checked.
    """
    if type(reactor) is MonotonicReactor and reactor.thread and reactor.thread != get_ident():
        raise WrongThread(
            f"{what} was called from the thread {threading.current_thread().name!r}; use "
            "a raft.blocking.BlockingClient, Twisted's blockingCallFromThread, or for an AsyncNode "
            "asyncio.run_coroutine_threadsafe"
        )


def file_pool(reactor: Any) -> Any:
    """Return the thread pool for txraft's work on files. A simulated reactor has only one pool."""
    return getattr(reactor, "file_pool", reactor.getThreadPool)()


@cache
def _wrapped(reactor: Any) -> MonotonicReactor:
    return MonotonicReactor(reactor)


class MonotonicReactor:
    """The reactor of `monotonic_reactor`; all other attributes are those of the wrapped reactor."""

    def __init__(self, reactor: Any) -> None:
        """Wrap `reactor`. No thread starts before it runs: `twistd` may fork until then."""
        self.reactor = reactor
        self.seconds = elapsed_seconds
        self._names = NameResolver(reactor)
        self.waiting: dict[MonotonicCall, None] = {}
        self._pools: dict[type[threading.Thread], ThreadPool] = {}
        self._ahead_seconds = reactor.seconds() - elapsed_seconds()
        self.callLater: Callable[..., Any] = partial(MonotonicCall, self)
        if reactor.seconds is elapsed_seconds:
            self.callLater = reactor.callLater
        else:
            watch = OwnThread(target=self._watch, name="raft clock", daemon=True)
            reactor.callWhenRunning(watch.start)
        self.thread = 0
        """The id of the thread that runs the reactor; 0 until it does."""
        reactor.callFromThread(self._record_thread)
        directlyProvides(self, providedBy(reactor))

    def _record_thread(self) -> None:
        self.thread = get_ident()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.reactor, name)

    @property
    def nameResolver(self) -> IHostnameResolver:
        """See `IReactorPluggableNameResolver`; one that the application has installed is used."""
        found: IHostnameResolver = self.reactor.nameResolver
        return self._names if is_default_resolver(found) else found

    def getThreadPool(self) -> ThreadPool:
        """Return a private pool of daemon threads, for which process exit does not wait.

        Files that they were writing are then left as after a crash, which all formats tolerate.
        """
        return self._pool(threading.Thread)

    def file_pool(self) -> ThreadPool:
        """Return a second such pool, which must never run the application's code."""
        return self._pool(OwnThread)

    def _pool(self, kind: type[threading.Thread]) -> ThreadPool:
        if kind not in self._pools:
            pool = self._pools[kind] = ThreadPool(0, MOST_THREADS, "raft")
            pool.threadFactory = partial(kind, daemon=True)  # type: ignore[assignment]
            pool.start()
        return self._pools[kind]

    def close(self) -> None:
        """Stop this wrapper's thread pools, and cancel all delayed calls of the wrapped reactor.

        Only for a reactor dedicated to one node.
        """
        for call in self.reactor.getDelayedCalls():
            call.cancel()
        for pool in self._pools.values():
            # `stop` joins the threads, and one of them may be blocked on a disk.
            OwnThread(target=pool.stop, daemon=True).start()

    def _watch(self) -> None:
        """Watch from a thread for wall clock jumps, after which the reactor could oversleep."""
        while True:
            time.sleep(LOOK_SECONDS)
            ahead_seconds = self.reactor.seconds() - elapsed_seconds()
            if abs(ahead_seconds - self._ahead_seconds) > STEP_SECONDS:
                self._ahead_seconds = ahead_seconds
                self.reactor.callFromThread(self._reschedule_all)

    def _reschedule_all(self) -> None:
        for call in list(self.waiting):
            if call.active():
                call.set_anew()
            else:
                # It was cancelled through `getDelayedCalls`, as the cleanup of a test does.
                del self.waiting[call]


@implementer(IDelayedCall)
class MonotonicCall:
    """A delayed call of a `MonotonicReactor`; see `IDelayedCall`."""

    __slots__ = ("_args", "_call", "_due", "_inner", "_kw", "_reactor")

    def __init__(
        self,
        reactor: MonotonicReactor,
        delay: float,
        call: Callable[..., object],
        *args: object,
        **kw: object,
    ) -> None:
        """Call in `delay` seconds."""
        self._due = elapsed_seconds() + delay
        self._reactor = reactor
        self._call = call
        self._args = args
        self._kw = kw
        self._inner = reactor.reactor.callLater(delay, self._fire)
        reactor.waiting[self] = None

    def _fire(self) -> None:
        left = self._due - elapsed_seconds()
        if left > EARLY_SECONDS:
            self._inner = self._reactor.reactor.callLater(left, self._fire)
            return
        del self._reactor.waiting[self]
        self._call(*self._args, **self._kw)

    def set_anew(self) -> None:
        """Reschedule the underlying call after the reactor's clock has jumped."""
        self._inner.reset(max(0.0, self._due - elapsed_seconds()))

    def getTime(self) -> float:
        """Return the time at which the call is due, in monotonic seconds."""
        return self._due

    def active(self) -> bool:
        """Return whether the call is still pending."""
        return bool(self._inner.active())

    def cancel(self) -> None:
        """Cancel the call."""
        self._inner.cancel()
        del self._reactor.waiting[self]

    def reset(self, secondsFromNow: float) -> None:
        """Reschedule the call for `secondsFromNow` seconds from now."""
        self._inner.reset(secondsFromNow)
        self._due = elapsed_seconds() + secondsFromNow

    def delay(self, secondsLater: float) -> None:
        """Postpone the call by `secondsLater` seconds."""
        self._inner.delay(secondsLater)
        self._due += secondsLater
