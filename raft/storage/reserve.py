"""A reserve of file descriptors, so that the log keeps working at the limit of open files.

At that limit a process can neither create a segment nor fsync a directory, although the disk is
healthy. Connections use descriptors too, so a client that opens enough of them can push any node to
the limit. A reserved descriptor is released for the call that needs it, and reacquired as
soon as a file is closed.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from threading import Lock
from typing import TypeVar

from raft.security.keys import NO_KEYS, Keyring
from raft.storage.files import NO_DESCRIPTOR, RealFiles

HELD_BACK = 3
"""Enough for a segment, a directory fsync and a snapshot at the same time."""

R = TypeVar("R")


class ReservedFiles(RealFiles):
    """The operating system's files, with descriptors in reserve."""

    def __init__(self, count: int = HELD_BACK, keyring: Keyring = NO_KEYS) -> None:
        """Reserve `count` descriptors, or as many as are available."""
        super().__init__(keyring)
        self._count = count
        self._held: list[int] = []
        self._lock = Lock()
        self._refill()

    def __del__(self) -> None:
        self.release()

    def release(self) -> None:
        """Close the reserved descriptors, and reserve no more."""
        with self._lock:
            self._count = 0
            while self._held:
                os.close(self._held.pop())

    def open(self, path: str, create: bool = False) -> int:
        """Open a file. If the process is out of descriptors, free a reserved one for it."""
        return self._retry_with_reserve(lambda: RealFiles.open(self, path, create))

    def close(self, fd: int) -> None:
        """Close a file, and reserve descriptors again if some of the reserve was used."""
        super().close(fd)
        self._refill()

    def sync_directory(self, path: str) -> None:
        """Sync the directory, with a descriptor of the reserve if there is no other."""
        self._retry_with_reserve(lambda: RealFiles.sync_directory(self, path))
        self._refill()

    def _retry_with_reserve(self, call: Callable[[], R]) -> R:
        while True:
            try:
                return call()
            except OSError as error:
                if error.errno not in NO_DESCRIPTOR:
                    raise
                # A waiting connection may take the released descriptor, so the loop releases more.
                with self._lock:
                    if not self._held:
                        raise
                    os.close(self._held.pop())

    def _refill(self) -> None:
        if len(self._held) >= self._count:
            return
        with self._lock, contextlib.suppress(OSError):
            while len(self._held) < self._count:
                self._held.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))
