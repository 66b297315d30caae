"""A placeholder file that keeps the space for a snapshot from other programs [RULES N10]."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from threading import Lock
from typing import Final

from attrs import Factory, define

NAME: Final = "kept-room"

_LEFT_BYTES: Final = 1 << 20


@define(eq=False)
class SnapshotSpace:
    """The placeholder of the data directory `directory`. Its methods block, and ignore errors.

    Attributes:
        is_wanted: whether `grow` may act. Clear it before a `release`, which must last.
    """

    directory: str
    is_wanted: bool = False
    _lock: Lock = Factory(Lock)

    @property
    def size_bytes(self) -> int:
        """The space that the file has now."""
        with suppress(OSError):
            return os.stat(os.path.join(self.directory, NAME)).st_size
        return 0

    def grow(self, wanted_bytes: int) -> None:
        """Enlarge the file towards `wanted_bytes`, and leave some space for small files."""
        with self._lock, suppress(OSError):
            missing_bytes = wanted_bytes - (size_bytes := self.size_bytes)
            added_bytes = min(missing_bytes, shutil.disk_usage(self.directory).free - _LEFT_BYTES)
            # Far too little would help no snapshot, and only fill the disk for other programs.
            is_useful = 0 < missing_bytes <= 2 * added_bytes
            if self.is_wanted and is_useful and hasattr(os, "posix_fallocate"):
                fd = os.open(os.path.join(self.directory, NAME), os.O_WRONLY | os.O_CREAT, 0o600)
                try:
                    os.posix_fallocate(fd, size_bytes, added_bytes)
                finally:
                    os.close(fd)

    def release(self) -> None:
        """Delete the file."""
        with self._lock, suppress(OSError):
            os.unlink(os.path.join(self.directory, NAME))
