"""One call of the application's code, which another thread can ask to end.

This module enforces these rules:

A1  An interrupt is an exception that `except Exception` does not catch. A call in which one was
    raised fails, even if it catches that. The copy of the state on which it ran is never used
    again, so the interrupt may arrive anywhere.
"""

from __future__ import annotations

import math
import sys
import traceback
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from types import FrameType
from typing import Final, Literal, NoReturn, TypeVar

import msgspec
from twisted.logger import Logger

from raft.errors import CommandError, CommandFailed
from raft.objects.isolation.libraries import is_application
from raft.runtime.application_log import report_call

_log = Logger()

TOO_LONG: Final = "too-long"
OUT_OF_MEMORY: Final = "because the node was running out of memory"
MEMORY_ERROR: Final = "by a MemoryError"
PACED_ROWS: Final = 8
"""The number of rows between two calls of `Call.pace`."""

_LOCKING_MODULES: Final = (
    *("logging", "threading", "queue", "contextlib"),
    *("multiprocessing.queues", "multiprocessing.synchronize"),
)
_NO_LINE: Final = "its end"

T = TypeVar("T")
Argument = TypeVar("Argument")
Kind = Literal["command", "timer", "query", "migration", "index"]
Line = tuple[FrameType, int]


class Interrupt(BaseException):
    """Ends the call in which it is raised."""


class Call(msgspec.Struct, eq=False, gc=False):
    """A call that is running.

    Attributes:
        name: that of its method.
        module: that of the application's class.
        deadline: until when its caller waits.
        limit_factor: the factor for its time limits.
        seconds: how long it had run when it was last watched.
        reason: why it must end, once it must.
        line: the application's line at which the first `Interrupt` was raised, once one was.
        has_returned: whether only the encoding of its changes remains.
        check_at: the count of rows from which each row needs a `check`.
        touched: the hashes of the rows that it has touched, once it is suspected of a loop.
        pace: lets a query give way to other work.
        paced_from: when `pace` was first called.
        holds_gil: whether it has kept other threads from running, as a regex does.
    """

    name: str
    kind: Kind
    module: str = ""
    deadline: float = -math.inf
    limit_factor: int = 1
    seconds: float = 0.0
    reason: str = ""
    line: str = ""
    has_returned: bool = False
    check_at: int = sys.maxsize
    touched: set[int] | None = None
    pace: Callable[[Call], None] | None = None
    paced_from: float | None = None
    holds_gil: bool = False

    @property
    def lacks_memory(self) -> bool:
        """Whether that is why it must end."""
        return self.reason in (OUT_OF_MEMORY, MEMORY_ERROR)

    def interrupt(self, reason: str) -> None:
        """Let the next use of the state raise `Interrupt`. Any thread may call this."""
        self.reason = self.reason or reason
        self.check_at = 0

    def check(self, count: int, row: Hashable) -> None:
        """Note that the call touches `row`, and raise `Interrupt` if it must end."""
        if self.touched is not None:
            self.touched.add(hash(row))
        elif self.pace is not None:
            self.check_at = count + PACED_ROWS
            self.pace(self)
        if self.reason:
            self.raise_interrupt()

    def raise_interrupt(self, frame: FrameType | None = None) -> NoReturn:
        """Raise `Interrupt`, in the call's own thread [RULES A1]."""
        self.line = self.line or self.line_in(frame or sys._getframe())
        raise Interrupt

    def line_in(self, frame: FrameType | None) -> str:
        """Return the application's line in the stack that ends with `frame`."""
        return application_line(traceback.walk_stack(frame) if frame else (), self.module)

    def ran_out_of_memory(self, error: MemoryError) -> None:
        """Treat `error` as an interrupt, since it too can arise anywhere."""
        self.reason = self.reason or MEMORY_ERROR
        self.line = _NO_LINE
        # The search for the line needs memory too.
        with suppress(MemoryError):
            traceback.clear_frames(error.__traceback__)
            self.line = line_of(error, self.module)


NO_CALL: Final = Call("", "command")
"""Stands for a call between calls. It is never interrupted."""


class CallAborted(Exception):
    """A call was interrupted, and the copy of the state on which it ran must be dropped."""

    def __init__(self, call: Call) -> None:
        super().__init__(f"{call.name}() was interrupted {call.reason}")
        self.call = call
        call.touched = None

    @property
    def error(self) -> CommandError | CommandFailed:
        """What its caller gets."""
        if self.call.reason == MEMORY_ERROR:
            return CommandFailed("MemoryError")
        return CommandError(TOO_LONG, f"{self}; it has changed nothing")

    def log(self) -> None:
        """Name the method and its line."""
        text = "The {kind} {event}. It was at {line}, and has changed nothing"
        _log.warn(text, kind=self.call.kind, event=str(self), line=self.call.line)
        # This exception has no traceback, whose variables would lead to the node's whole state.
        report_call(self.call.line, CallAborted(self.call))


class CallSite:
    """Makes calls on one copy of the state, one at a time.

    Attributes:
        call: the running call, or `NO_CALL`.
        progress: counts the rows that calls have read or written.
    """

    def __init__(self) -> None:
        self.call = NO_CALL
        self.progress = 0

    def run(self, call: Call, function: Callable[[Argument], T], argument: Argument) -> T:
        """Return what `function` returns, or raise `CallAborted` [RULES A1]."""
        if call.pace is not None:
            call.check_at = self.progress + PACED_ROWS
        call.has_returned = False
        self.call = call
        try:
            result = function(argument)
            if not call.line:
                return result
        except MemoryError as error:
            self.call = NO_CALL
            call.ran_out_of_memory(error)
            raise CallAborted(call) from error
        except BaseException:
            if not call.line:
                raise
        finally:
            self.call = NO_CALL
            call.has_returned = True
        raise CallAborted(call)

    def touch(self, table: Hashable, key: bytes, is_write: bool = False) -> None:
        """Count a row, and raise `Interrupt` if the call must end."""
        self.progress += 1
        if self.progress >= self.call.check_at:
            self.check_row(table, key, is_write)

    def check_row(self, table: Hashable, key: bytes, is_write: bool) -> None:
        """Do the rare part of `touch`. Hot paths do its other part themselves, to save a call."""
        # A timer may add rows without end, and a finite one is retried [RULES A3].
        is_progress = self.call.kind != "timer" or not self.is_added(table, key)
        self.call.check(self.progress, (table, key, is_write) if is_progress else None)

    def is_added(self, table: Hashable, key: bytes) -> bool:
        """Return whether a row did not exist before the running call."""
        return False


def package_of(frame: FrameType) -> str:
    """Return the top-level package of a frame's code."""
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def may_raise_in(frame: FrameType, is_overdue: bool) -> bool:
    """Return whether an exception from outside would leave no lock or shared state broken.

    A handler of `logging` may itself hang. So an interrupt that `is_overdue` is raised there too,
    though not in the code of its locks and queues.
    """
    is_logging = any(
        package_of(it) == "logging" for it, _ in within_call(traceback.walk_stack(frame))
    )
    if is_logging and is_overdue:
        is_locking = frame.f_globals.get("__name__") in _LOCKING_MODULES
        is_logging = is_locking and frame.f_code.co_name != "wait"
    # An exception in a finalizer is only printed.
    is_finalizer = frame.f_code.co_name in ("__del__", "weakref_cb")
    return not (is_logging or is_finalizer) and package_of(frame) not in (
        "raft",
        "twisted",
        "importlib",
    )


def within_call(lines: Iterable[Line]) -> Iterator[Line]:
    """Yield `lines`, the innermost first, up to those of the program that has made the call."""
    return takewhile(lambda line: line[0].f_code is not CallSite.run.__code__, lines)


def application_line(lines: Iterable[Line], module: str, default: str = _NO_LINE) -> str:
    """Return the first of `lines` that is in the package of `module`, or else in no library.

    A line of another package may be a library's, so the line of `module`'s package follows it.
    """
    found, inner = default, ""
    for frame, number in within_call(lines):
        file, package = frame.f_code.co_filename, package_of(frame)
        if package == module.partition(".")[0] != "raft":
            return f"{inner}, called from {file}:{number}" if inner else f"{file}:{number}"
        if package != "raft" and not inner:
            found = f"{file}:{number}"
            inner = found if is_application(package, file, module) else ""
    return found


def line_of(error: BaseException, module: str, default: str = _NO_LINE) -> str:
    """Return the application's line at which `error` was raised."""
    lines = traceback.walk_tb(vars(BaseException)["__traceback__"].__get__(error))
    return application_line(reversed(list(lines)), module, default)
