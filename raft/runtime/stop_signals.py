"""SIGINT and SIGTERM for a reactor that this package runs.

Python calls a signal handler between any two instructions of the main thread. Twisted's handlers
write to the log from there, so they can enter an observer that holds a lock. They also stop the
reactor once for each signal, and the second stop is an error.
"""

from __future__ import annotations

import os
import signal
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

    # The reactor installs its handlers in an earlier trigger of the same phase.
    reactor.addSystemEventTrigger("during", "startup", install)
    reactor.addSystemEventTrigger("before", "shutdown", stopping)


def reset_in_forks() -> None:
    """Let SIGTERM end a forked child. `multiprocessing` needs that, and a child runs no reactor."""
    # The signal may arrive before the child has run its first instruction.
    block = partial(signal.pthread_sigmask, signal.SIG_BLOCK, [signal.SIGTERM])
    unblock = partial(signal.pthread_sigmask, signal.SIG_UNBLOCK, [signal.SIGTERM])

    def reset() -> None:
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)
