"""A self-rotating log file that may also be moved or truncated from outside.

twistd's own log file keeps writing to a moved file, leaves a hole after `copytruncate`, never
deletes old files, and does not report that it cannot rotate.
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
    """Appends to whichever file is currently at `path`, and rotates it when it grows large."""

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
        """Whether the process's current user may rename and create files in the log's directory.

        It is also True if the log is not a regular file, because that needs no rotation.
        """
        return not self._is_plain or os.access(
            os.path.dirname(self.path), os.W_OK, effective_ids=True
        )

    def write(self, text: str | bytes) -> None:
        """Append `text`, first reopening the file if it was moved, or rotating it if it is large.

        It never waits for a lock, because a signal handler or a finalizer may log during a call. If
        the write fails, the text is lost silently.
        """
        if self._lock.acquire(blocking=False):
            try:
                self._reopen_or_rotate(ROTATE_BYTES)
            finally:
                self._lock.release()
        self._append(text)

    def flush(self) -> None:
        """Do nothing: every line is written at once."""

    def rotate(self) -> None:
        """Rotate the file now, whatever its size, or just reopen it if it was moved away.

        A symbolic link, or anything other than a regular file, is not rotated.
        """
        with self._lock:
            self._reopen_or_rotate(0)

    def _open(self, mode: int, flags: int = 0) -> int:
        return os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | flags, mode)

    def _open_like(self, old: os.stat_result) -> int:
        """Open the file. If it is new, give it the mode and the group of the `old` one."""
        mode = stat.S_IMODE(old.st_mode)
        try:
            opened = self._open(mode, os.O_EXCL)
        except FileExistsError:
            return self._open(mode)
        with contextlib.suppress(OSError):
            os.fchown(opened, -1, old.st_gid)
        # The umask of a daemon is 077.
        with contextlib.suppress(OSError):
            os.fchmod(opened, mode)
        return opened

    def _append(self, text: str | bytes) -> None:
        content = text if isinstance(text, bytes) else text.encode("utf-8", "backslashreplace")
        # On a full disk the line is lost, but the process continues.
        with contextlib.suppress(OSError):
            os.write(self._fd, content)

    def _reopen_or_rotate(self, most_bytes: int) -> None:
        if not self._is_plain:
            return
        try:
            own = os.fstat(self._fd)
            if os.path.exists(self.path) and os.path.samestat(own, os.stat(self.path)):
                if own.st_size < most_bytes or os.path.islink(self.path):
                    return
                self._shift()
            opened = self._open_like(own)
            # The descriptor keeps its number, because other threads append without the lock.
            os.dup2(opened, self._fd, inheritable=False)
            os.close(opened)
            self._problem = ""
        except OSError as error:
            problem = (
                f"Cannot rotate or reopen {self.path}: {error.strerror}. Logging continues in "
                f"this file; give user {os.geteuid()} write access to the file and its directory."
            )
            if problem != self._problem:
                self._problem = problem
                now = datetime.now().astimezone()
                self._append(f"{now:%Y-%m-%dT%H:%M:%S%z} [{__name__}#warn] {problem}\n")

    def _shift(self) -> None:
        # The current file is renamed first, so that no old file is lost if that fails.
        moved = f"{self.path}.rotating"
        os.replace(self.path, moved)
        for number in reversed(range(1, OLD_FILES)):
            with contextlib.suppress(FileNotFoundError):
                os.replace(f"{self.path}.{number}", f"{self.path}.{number + 1}")
        os.replace(moved, f"{self.path}.1")
