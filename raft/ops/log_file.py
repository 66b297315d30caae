"""The log of a process that runs for years: it may be moved, emptied, or left alone.

twistd's own file writes on after a move, leaves a hole after `copytruncate`, never deletes, and
does not say when it cannot rotate.
"""

from __future__ import annotations

import contextlib
import os
import stat
import threading
from datetime import datetime
from typing import Final

ROTATE_BYTES: Final = 10_000_000
OLD_FILES: Final = 5


class LogFile:
    """Appends to the file that is at `path` at that moment, and rotates it when it is large."""

    encoding = "utf-8"

    def __init__(self, path: str) -> None:
        """Open the file; raise OSError if that is not possible."""
        self.path = os.path.abspath(path)
        self._fd = self._open(0o666)
        self._is_plain = stat.S_ISREG(os.fstat(self._fd).st_mode)
        self._problem = ""
        self._lock = threading.Lock()

    @property
    def can_rotate(self) -> bool:
        """Whether this process, as the user that it is now, may rename and make files there."""
        return not self._is_plain or os.access(
            os.path.dirname(self.path), os.W_OK, effective_ids=True
        )

    def write(self, text: str | bytes) -> None:
        """Append a line. It never waits: a signal handler or a finalizer may log during a call."""
        if self._lock.acquire(blocking=False):
            try:
                self._follow(ROTATE_BYTES)
            finally:
                self._lock.release()
        self._append(text)

    def flush(self) -> None:
        """Do nothing: every line is written at once."""

    def rotate(self) -> None:
        """Begin a new file."""
        with self._lock:
            self._follow(0)

    def _open(self, mode: int) -> int:
        return os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, mode)

    def _append(self, text: str | bytes) -> None:
        content = text if isinstance(text, bytes) else text.encode("utf-8", "backslashreplace")
        # A full disk costs the line and no more.
        with contextlib.suppress(OSError):
            os.write(self._fd, content)

    def _follow(self, most_bytes: int) -> None:
        if not self._is_plain:
            return
        try:
            own = os.fstat(self._fd)
            if os.path.exists(self.path) and os.path.samestat(own, os.stat(self.path)):
                if own.st_size < most_bytes or os.path.islink(self.path):
                    return
                self._shift()
            opened = self._open(stat.S_IMODE(own.st_mode))
            # The descriptor keeps its number, because other threads append without the lock.
            os.dup2(opened, self._fd, inheritable=False)
            os.close(opened)
            self._problem = ""
        except OSError as error:
            problem = (
                f"Cannot begin a new {self.path}: {error.strerror}. The log goes on in this file; "
                f"let user {os.geteuid()} write the file and its directory."
            )
            if problem != self._problem:
                self._problem = problem
                now = datetime.now().astimezone()
                self._append(f"{now:%Y-%m-%dT%H:%M:%S%z} [{__name__}#warn] {problem}\n")

    def _shift(self) -> None:
        # The file itself goes first: if it cannot be renamed, no old one is lost.
        moved = f"{self.path}.rotating"
        os.replace(self.path, moved)
        for number in reversed(range(1, OLD_FILES)):
            with contextlib.suppress(FileNotFoundError):
                os.replace(f"{self.path}.{number}", f"{self.path}.{number + 1}")
        os.replace(moved, f"{self.path}.1")
