"""Every use of Twisted's private names, each with a fallback to its public API.

Twisted may rename a private attribute in any release, and this package sets no upper bound on its
version. A missing attribute therefore costs speed, and never a connection.
"""

from __future__ import annotations

import importlib
import select
from typing import Any, Final

from twisted.python import threadable

from raft.clock import elapsed_seconds

_REACTORS: Final = (
    ("epoll", "twisted.internet.epollreactor", "EPollReactor"),
    ("kqueue", "twisted.internet.kqreactor", "KQueueReactor"),
    ("poll", "twisted.internet.pollreactor", "PollReactor"),
)
"""The function of `select` that a reactor needs, its module and its class; the best comes first."""


def new_reactor() -> Any:
    """Return a reactor for a private thread. It is not installed, and it does not run yet.

    It uses the first of epoll, kqueue, poll and select that the module `select` offers at this
    moment: gevent and eventlet remove some. It keeps time by `elapsed_seconds`, and does not
    register its thread as Twisted's I/O thread. Call `run(installSignalHandlers=False)` in the
    thread. A forked child must not use it: both processes would share one epoll set.
    """
    reactor = _best_reactor_class()()
    reactor.seconds = elapsed_seconds
    if hasattr(reactor, "_registerAsIOThread"):
        reactor._registerAsIOThread = False
    else:
        _restore_io_thread_at_start(reactor)
    return reactor


def _best_reactor_class() -> Any:
    for function, module, name in _REACTORS:
        if hasattr(select, function):
            try:
                return getattr(importlib.import_module(module), name)
            except ImportError:
                # A replacement of `select` may have the function and lack its constants.
                continue
    return importlib.import_module("twisted.internet.selectreactor").SelectReactor


def _restore_io_thread_at_start(reactor: Any) -> None:
    run = reactor.run

    def run_unregistered(installSignalHandlers: bool = True) -> None:
        former = threadable.ioThread
        reactor.addSystemEventTrigger("before", "startup", setattr, threadable, "ioThread", former)
        run(installSignalHandlers)

    reactor.run = run_unregistered
