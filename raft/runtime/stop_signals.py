"""SIGINT and SIGTERM for a reactor that this package runs.

Python calls a signal handler between any two instructions of the main thread. Twisted's handlers
write to the log from there, so they can enter an observer that holds a lock. They also stop the
reactor once for each signal, and the second stop is an error.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable
from functools import partial
from typing import Any


def defer_stop_signals(reactor: Any) -> None:
    """Call Twisted's handlers from the reactor's loop, and only for the first signal.

    Call this before the reactor runs.
    """
    is_stopping = False

    def stopping() -> None:
        nonlocal is_stopping
        is_stopping = True

    def handle(handler: Callable[..., object], number: int, _frame: object) -> None:
        if not is_stopping:
            stopping()
            handler(number, None)

    def install() -> None:
        for number, handler in (signal.SIGINT, reactor.sigInt), (signal.SIGTERM, reactor.sigTerm):
            if signal.getsignal(number) == handler:
                signal.signal(number, partial(reactor.callFromThread, handle, handler))
                if number == signal.SIGTERM and hasattr(os, "register_at_fork"):
                    _reset_in_children(signal.getsignal(number))

    # The reactor installs its handlers in an earlier trigger of the same phase.
    reactor.addSystemEventTrigger("during", "startup", install)
    reactor.addSystemEventTrigger("before", "shutdown", stopping)


def _reset_in_children(handler: object) -> None:
    """Let SIGTERM end a forked child, which has no running reactor to call `handler`.

    A `multiprocessing.Pool` would otherwise wait for its workers for ever. The signal is blocked
    during the fork, because Python discards one that reaches the child before the reset.
    """
    forking = threading.local()

    def block() -> None:
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def reset() -> None:
        if signal.getsignal(signal.SIGTERM) is handler:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)
