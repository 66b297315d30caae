"""The files from which a node learns that a call has ended its process.

A healthy call writes nothing. Python's fault handler writes the stack of a crash, which names the
method. Only the later calls of that method are recorded before they run.
"""

from __future__ import annotations

import faulthandler
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

STACK_FILE: Final = "crash-stack"
CALLS_FILE: Final = "crash-calls"
TIMERS_MODULE: Final = "timer_runs.py"
"""The file that calls the commands of timers, schedules and passes."""

_FRAME: Final = re.compile(r'File "(?:.*/)?(.*)", line \d+ in (.*)')


def frames_in(stack: str) -> list[tuple[str, str]]:
    """Return the file name and the function of each frame, the outermost first."""
    return _FRAME.findall(stack)[::-1]


class CrashFiles:
    """The two files of one node. The node works without them, so their errors are ignored."""

    def __init__(self, directory: str, owns_process: bool) -> None:
        self._directory = Path(directory)
        self._owns_process = owns_process
        self._descriptors: dict[str, int] = {}

    def open(self) -> tuple[str, bytes]:
        """Return the stack and the calls that the last process has left, and record new crashes."""
        found = self._take(STACK_FILE).decode(errors="replace"), self._take(CALLS_FILE)
        # A process has one fault handler, and that of an embedding program is left to it.
        if self._owns_process or not faulthandler.is_enabled():
            with suppress(OSError):
                faulthandler.enable(self._descriptor(STACK_FILE), all_threads=False)
        return found

    def save(self, calls: bytes) -> None:
        """Replace the calls. They must outlive only the process, so they are not synced."""
        with suppress(OSError):
            os.pwrite(descriptor := self._descriptor(CALLS_FILE), calls, 0)
            os.ftruncate(descriptor, len(calls))

    def close(self) -> None:
        """Delete the files."""
        if STACK_FILE in self._descriptors:
            faulthandler.disable()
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
