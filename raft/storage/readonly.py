"""Read-only views of the file system, for inspecting a data directory without changing it.

Inspection runs the normal recovery code on such a view, so that it sees what a node would see at
startup.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence

from attrs import define

from raft.security.keys import Keyring
from raft.storage.files import Files, RealFiles, keys_of


@define(eq=False)
class ReadOnlyFiles:
    """A `Files` wrapper in which every modifying call does nothing and reports success.

    Recovery rewrites the last frame and deletes temporary files, and neither affects what it finds.
    Creating a file is an error, because a log that is only being inspected must never be continued.
    """

    _files: Files

    @property
    def keyring(self) -> Keyring:
        """The encryption keys of the wrapped files."""
        return keys_of(self._files)

    def open(self, path: str, create: bool = False) -> int:
        """Open an existing file. Creating one raises OSError."""
        if create:
            raise OSError(errno.EROFS, "opened for reading only", path)
        return self._files.open(path)

    def close(self, fd: int) -> None:
        """See `Files.close`."""
        self._files.close(fd)

    def size(self, fd: int) -> int:
        """See `Files.size`."""
        return self._files.size(fd)

    def pread(self, fd: int, size_bytes: int, offset: int) -> bytes:
        """See `Files.pread`."""
        return self._files.pread(fd, size_bytes, offset)

    def pwrite(self, fd: int, buffers: Sequence[bytes], offset: int) -> int:
        """Write nothing."""
        return sum(map(len, buffers))

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        """Allocate nothing."""

    def pwrite_synced(self, fd: int, buffers: Sequence[bytes], offset: int) -> int:
        """Return 0, so that the caller falls back to `pwrite`."""
        return 0

    def fdatasync(self, fd: int) -> None:
        """Sync nothing."""

    def rename(self, old: str, new: str) -> None:
        """Rename nothing."""

    def unlink(self, path: str) -> None:
        """Remove nothing."""

    def sync_directory(self, path: str) -> None:
        """Sync nothing."""

    def names(self, path: str) -> list[str]:
        """See `Files.names`."""
        return self._files.names(path)


class UnwritableFiles(RealFiles):
    """The real file system, with files opened read-only, so that a read-only disk works too."""

    access = os.O_RDONLY | os.O_NONBLOCK
