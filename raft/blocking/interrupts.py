"""Propagation of exceptions from the application's signal handlers through the client.

A signal handler runs inside whatever call the main thread is in. Its exception must reach the
application, even if it is of a class that the client catches at that point, such as `TimeoutError`
(an `OSError`) or a `RaftError`.
"""

from __future__ import annotations

import inspect
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from traceback import walk_tb
from types import FrameType


class Interrupt(BaseException):
    """Carries a signal handler's exception past the client's `except` clauses."""

    def __init__(self, error: BaseException) -> None:
        self.error = error


def is_from_handler(error: BaseException) -> bool:
    """Return whether a signal handler raised `error`, judging by its traceback."""
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    return any(_is_handler(frame, caller) for caller, frame in pairwise(frames))


def _is_handler(frame: FrameType, caller: FrameType) -> bool:
    if frame.f_globals.get("__name__", "").startswith("raft."):
        return False
    # Python passes the interrupted frame to a handler. If the handler has deleted that argument,
    # it can still be recognized while it is installed.
    arguments = inspect.getargvalues(frame)
    more = arguments.locals.get(arguments.varargs or "")
    given = [*arguments.locals.values(), *(more if isinstance(more, tuple) else ())]
    installed = (getattr(signal.getsignal(each), "__code__", 0) for each in signal.valid_signals())
    return any(each is caller for each in given) or frame.f_code in installed


def pass_on(error: BaseException) -> None:
    """Raise `error` again if a signal handler has raised it."""
    if is_from_handler(error):
        raise error


@contextmanager
def passing_interrupts() -> Iterator[None]:
    """Wrap an exception that a signal handler raises within the block in an `Interrupt`.

    It then passes the client's `except` clauses, and `run` raises the original again.
    """
    try:
        yield
    except Exception as error:
        if is_from_handler(error):
            raise Interrupt(error) from None
        raise
