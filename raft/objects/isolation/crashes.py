"""The files from which a node learns that a call has ended its process.

A healthy call writes nothing. Python's fault handler writes the stack of a crash, which names the
method. Only the later calls of that method are recorded before they run.

A JVM or wasmtime handles the signals of a crash in its normal work. So the fault handler is never
installed over another handler, and never removed from below one.
"""

from __future__ import annotations

import faulthandler
import os
import re
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

STACK_FILE: Final = "crash-stack"
CALLS_FILE: Final = "crash-calls"
DRY_RUNS_FILE: Final = "crash-rehearsals"
TIMERS_MODULE: Final = "timer_runs.py"
"""The file that calls the commands of timers, schedules and passes."""

STANDARD_ERROR: Final = 2

_CRASH_SIGNALS: Final = (signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE)
_FRAME: Final = re.compile(r'File "(?:.*/)?(.*)", line \d+ in (.*)')


def frames_in(stack: str) -> list[tuple[str, str]]:
    """Return the file name and the function of each frame, the outermost first."""
    return _FRAME.findall(stack)[::-1]


def _signal_handlers() -> list[int | None]:
    """Return the addresses of the handlers of crashes. `signal.getsignal` knows none of C code."""
    try:
        import ctypes

        kind = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_int)
        handler_of = kind(("PyOS_getsig", ctypes.pythonapi))
    except (ImportError, AttributeError):
        return []
    return [handler_of(each) for each in _CRASH_SIGNALS]


class CrashFiles:
    """The two files of one node. The node works without them, so their errors are ignored."""

    def __init__(self, directory: str, owns_process: bool) -> None:
        self._directory = Path(directory)
        self._owns_process = owns_process
        self._descriptors: dict[str, int] = {}
        self._installed: list[int | None] | None = None

    def open(self) -> tuple[str, bytes]:
        """Return the stack and the calls that the last process has left, and record new crashes."""
        found = self._take(STACK_FILE).decode(errors="replace"), self._take(CALLS_FILE)
        # A process has one fault handler, and that of an embedding program is left to it. Enabling
        # it again changes only its file.
        was_enabled = faulthandler.is_enabled()
        if self._owns_process if was_enabled else not any(_signal_handlers()):
            with suppress(OSError):
                faulthandler.enable(self._descriptor(STACK_FILE), all_threads=False)
                self._installed = None if was_enabled else _signal_handlers()
        return found

    def save(self, calls: bytes) -> None:
        """Replace the calls. They must outlive only the process, so they are not synced."""
        with suppress(OSError):
            os.pwrite(descriptor := self._descriptor(CALLS_FILE), calls, 0)
            os.ftruncate(descriptor, len(calls))

    def close(self) -> None:
        """Delete the files."""
        if STACK_FILE in self._descriptors and faulthandler.is_enabled():
            if self._installed is not None and self._installed == _signal_handlers():
                faulthandler.disable()
            else:
                faulthandler.enable(STANDARD_ERROR)
        while self._descriptors:
            name, descriptor = self._descriptors.popitem()
            os.close(descriptor)
            self._take(name)

    def _take(self, name: str) -> bytes:
        content = b""
        with suppress(OSError):
            content = (self._directory / name).read_bytes()
            (self._directory / name).unlink()
        return content

    def _descriptor(self, name: str) -> int:
        if name not in self._descriptors:
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
            self._descriptors[name] = os.open(self._directory / name, flags, 0o600)
        return self._descriptors[name]


class FatalDryRuns:
    """Counts the dry runs of a migration during which the node's process has ended.

    The file must outlive only the process, and the node works without it.

    Attributes:
        count: their number in a row, with the same `release` of the application.
    """

    def __init__(self, directory: str, release: int) -> None:
        self._path, self._release = Path(directory, DRY_RUNS_FILE), release
        self._is_running = False
        self.count = 0

    def load(self) -> None:
        """Read the count that the last process has left."""
        with suppress(OSError, ValueError):
            release, count = map(int, self._path.read_bytes().split())
            self.count = count if release == self._release else 0

    def begin(self) -> None:
        """Count a dry run in advance."""
        self._is_running = True
        self._save(self.count + 1)

    def cancel(self) -> None:
        """Take back `begin`."""
        if self._is_running:
            self._is_running = False
            self._save(self.count)

    def clear(self) -> None:
        """Forget all of them."""
        self._is_running, self.count = False, 0
        with suppress(OSError):
            self._path.unlink()

    def _save(self, count: int) -> None:
        with suppress(OSError):
            self._path.touch(0o600)
            self._path.write_text(f"{self._release} {count}\n", "ascii")
