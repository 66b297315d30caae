"""Stopping a command when the reader of its standard output has exited."""

from __future__ import annotations

import errno
import os
import select
import signal
import stat
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager


class _ReaderGone(BaseException):
    """Interrupts the main thread's wait. As a BaseException, it bypasses socket error handlers."""


@contextmanager
def while_output_is_read() -> Iterator[None]:
    """Raise BrokenPipeError in the block as soon as stdout's reader exits, even without a write."""
    if threading.current_thread() is not threading.main_thread() or not _is_piped():
        yield
        return
    # It is a list because an `Event` has a lock, which a signal handler must not take.
    gone: list[None] = []

    def interrupt(*_: object) -> None:
        # A write to a closed socket causes this signal too.
        if gone:
            gone.clear()
            raise _ReaderGone

    ended, ending = os.pipe()
    watcher = threading.Thread(target=_watch, args=(ended, gone), daemon=True)
    before = signal.signal(signal.SIGPIPE, interrupt)
    try:
        try:
            watcher.start()
            yield
        finally:
            signal.signal(signal.SIGPIPE, before)
    except _ReaderGone:
        raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from None
    finally:
        os.close(ending)


def _is_piped() -> bool:
    try:
        mode = os.fstat(sys.stdout.fileno()).st_mode
    except (AttributeError, OSError, ValueError):
        return False
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)


def _watch(ended: int, gone: list[None]) -> None:
    """Signal the main thread if standard output breaks before the pipe `ended` does."""
    poller = select.poll()
    poller.register(ended, select.POLLIN)
    # Errors and hang-ups are reported whatever is asked for, but macOS needs some event.
    poller.register(sys.stdout.fileno(), select.POLLRDBAND)
    if ended not in dict(poller.poll()):
        gone.append(None)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGPIPE)
    os.close(ended)
