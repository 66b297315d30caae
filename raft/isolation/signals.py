"""The signal that interrupts a call in the main thread, also in a system call or a regex.

This module enforces these rules:

A6  An interrupt is raised when the call uses the state. In the main thread SIGVTALRM raises it too,
    unless the program has its own handler, or the running line is of txraft, Twisted or `logging`.
"""

from __future__ import annotations

import atexit
import signal
import sys
import threading
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Final

from raft.isolation.calls import Interrupt, may_raise_in, within_call

SIGNAL: Final = signal.SIGVTALRM
CPU_SECONDS: Final = 1.0

Handler = Callable[[FrameType], None]

_handlers: list[Handler] = []


def _handle(_: int, frame: FrameType | None) -> None:
    if frame is not None:
        for each in _handlers:
            each(frame)


def subscribe(handler: Handler, is_periodic: bool) -> None:
    """Call `handler` for each signal, if this is the main thread and the signal is free.

    With `is_periodic`, the signal also comes after each second of CPU time. A regex holds the GIL,
    so that no other thread could send it.
    """
    if threading.current_thread() is not threading.main_thread():
        return
    if signal.getsignal(SIGNAL) not in (signal.SIG_DFL, _handle):
        return
    signal.signal(SIGNAL, _handle)
    _handlers.append(handler)
    if is_periodic:
        signal.setitimer(signal.ITIMER_VIRTUAL, CPU_SECONDS, CPU_SECONDS)
        # Python removes its handlers at exit, and the signal would then kill the process.
        atexit.register(signal.setitimer, signal.ITIMER_VIRTUAL, 0)


def unsubscribe(handler: Handler) -> None:
    """Call `handler` no more."""
    if handler in _handlers:
        _handlers.remove(handler)


def send(handler: Handler) -> None:
    """Make the main thread call `handler` soon, if that is subscribed [RULES A6]."""
    if handler in _handlers and signal.getsignal(SIGNAL) is _handle:
        signal.pthread_kill(threading.main_thread().ident or 0, SIGNAL)


def pass_next_except(frame: FrameType) -> None:
    """Raise a second `Interrupt` behind the `except` clause that catches the next one.

    A retry loop with a bare `except` spends no time outside its `try`, where a signal could end it.
    """
    if sys.gettrace() not in (None, _trace_nothing):
        return
    for each, _ in within_call(traceback.walk_stack(frame)):
        if may_raise_in(each):
            each.f_trace = _raise_when_caught
    sys.settrace(_trace_nothing)


def end_tracing() -> None:
    """Undo `pass_next_except`, after the call has ended."""
    if sys.gettrace() is _trace_nothing:
        sys.settrace(None)


def _trace_nothing(*_: object) -> None:
    return None


def _raise_when_caught(_frame: FrameType, event: str, _: object) -> None:
    if event == "line" and not isinstance(sys.exception(), Interrupt):
        raise Interrupt
