"""Kills a process, or lets it fail, at one of the system calls by which it changes files."""

import os
import signal
import warnings
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

CALLS = "fchmod fdatasync fsync ftruncate posix_fallocate pwrite pwritev rename unlink".split()


@contextmanager
def at_call(number, action):
    """Call `action` before the call with that `number`. Yield the names of the calls so far."""

    def counting(name, call):
        def counted(*words):
            calls.append(name)
            if len(calls) == number + 1:
                action()
            return call(*words)

        return counted

    calls = []
    with ExitStack() as stack:
        for name in filter(lambda name: hasattr(os, name), CALLS):
            stack.enter_context(patch.object(os, name, counting(name, getattr(os, name))))
        yield calls


def killed_at(number, work):
    """Run `work` in a child that gets SIGKILL before that call; return whether it came so far."""
    with warnings.catch_warnings():
        # From CPython 3.12 on, a fork beside threads warns. The child needs none of their locks.
        warnings.simplefilter("ignore", DeprecationWarning)
        pid = os.fork()
    if not pid:
        try:
            with at_call(number, lambda: os.kill(os.getpid(), signal.SIGKILL)):
                work()
        finally:
            os._exit(0)
    return os.WIFSIGNALED(os.waitpid(pid, 0)[1])
