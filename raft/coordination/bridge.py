"""Clients and recipes for programs without Twisted: they run in a thread with a private reactor.

So there is one implementation of each recipe, and leases are renewed while the program is busy.
The global reactor is not touched.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache, partial
from typing import Any, Final

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.pollreactor import PollReactor
from twisted.python.failure import Failure

from raft.clock import elapsed_seconds
from raft.coordination.deferreds import unheard
from raft.coordination.elections import Election, Succession
from raft.coordination.keys import SharedCounter
from raft.coordination.leases import Lease
from raft.coordination.locks import Hold, Lock
from raft.coordination.queues import Item, WorkQueue
from raft.coordination.watches import KeyChange, Watch
from raft.errors import BadConfiguration

_LIVING: Final = (Election, Hold, Item, Lease, Lock, SharedCounter, Succession, Watch, WorkQueue)
"""Results that stay in the reactor's thread."""


class PrivateReactor(PollReactor):
    """A reactor that leaves signals, and the name of Twisted's I/O thread, to others."""

    _registerAsIOThread = False
    seconds = staticmethod(elapsed_seconds)
    pid = 0


@cache
def _reactor_of(pid: int) -> PrivateReactor:
    reactor = PrivateReactor()  # type: ignore[no-untyped-call]
    reactor.pid = pid
    threading.Thread(target=reactor.run, args=(False,), name="raft reactor", daemon=True).start()
    return reactor


def private_reactor() -> PrivateReactor:
    """Return the reactor of this process; it starts when it is first needed."""
    return _reactor_of(os.getpid())


class Errand:
    """One call in the reactor's thread; `future` gets its result."""

    def __init__(self, reactor: PrivateReactor, call: Callable[[], object], of: object = None):
        """Begin `call`, a method of the object `of`."""
        if reactor.pid != os.getpid():
            raise BadConfiguration("this object belongs to the parent process; make a new one")
        self.future: Future[Any] = Future()
        self.future.set_running_or_notify_cancel()
        self._reactor, self._of = reactor, of
        reactor.callFromThread(self._begin, call)

    def _begin(self, call: Callable[[], object]) -> None:
        self._work: Deferred[Any] = maybeDeferred(call).addBoth(self._ended)

    def _ended(self, result: Any) -> Any:
        if isinstance(result, Failure):
            self.future.set_exception(result.value)
        else:
            self.future.set_result(result)

    def abandon(self) -> None:
        """Cancel it. A result that was on its way is given back, or a lock would stay for ever."""
        self._reactor.callFromThread(self._cancel)

    def _cancel(self) -> None:
        self._work.cancel()
        if not self.future.done() or self.future.exception() is not None:
            return
        result = self.future.result()
        if isinstance(result, Hold):
            unheard(result.release())
        elif isinstance(result, Item):
            unheard(result.leave())
        elif isinstance(result, Lease):
            result.end()
        elif isinstance(result, KeyChange) and isinstance(self._of, Watch):
            self._of.put_back(result)
        elif isinstance(self._of, Succession):
            self._of.repeat()


class StandIn:
    """Stands for an object of the reactor's thread, and has its public attributes and methods."""

    def __init__(self, reactor: PrivateReactor, original: Any) -> None:
        self._reactor, self._original = reactor, original

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._original!r}>"

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        declared = getattr(type(self._original), name, None)
        if isinstance(declared, property) and _is_deferred(declared.fget):
            return self._future(Errand(self._reactor, lambda: getattr(self._original, name)))
        if not callable(declared):
            return self._outside(getattr(self._original, name))
        if declared is Lock.run:
            return self._run
        return partial(self._wait if _is_deferred(declared) else self._call, name)

    def _errand(self, method: str, /, *args: object, **named: object) -> Errand:
        inside = {
            name: each._original if isinstance(each, StandIn) else each
            for name, each in named.items()
        }
        call = partial(getattr(self._original, method), *args, **inside)
        return Errand(self._reactor, call, self._original)

    def _call(self, method: str, /, *args: object, **named: object) -> Any:
        """Call a method, and block until it has a result."""
        errand = self._errand(method, *args, **named)
        try:
            return self._outside(errand.future.result())
        except BaseException:
            errand.abandon()
            raise

    def _outside(self, result: object) -> Any:
        if result is self._original:
            return self
        return self._stand_in(result) if isinstance(result, _LIVING) else result

    def _stand_in(self, original: object) -> StandIn:
        raise NotImplementedError

    def _wait(self, method: str, /, *args: object, **named: object) -> Any:
        """Call a method that returns a Deferred."""
        raise NotImplementedError

    def _future(self, errand: Errand) -> Any:
        """Return what stands for an attribute that is a Deferred."""
        raise NotImplementedError

    def _run(self, function: Callable[..., Any], /, *args: object, **named: object) -> Any:
        """Do as `Lock.run` does, in the caller's thread."""
        raise NotImplementedError


def _is_deferred(function: object) -> bool:
    return str(getattr(function, "__annotations__", {}).get("return")).startswith("Deferred")
