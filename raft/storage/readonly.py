"""Files that are read and never changed: for looking at the data directory of another process.

The code that recovers a directory reads through this one, so that a survey and a start agree.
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
    """`Files` over others: a call that would change something does nothing and reports success.

    Recovery writes the last frame once more and removes leftovers, neither of which changes what
    it finds. To make a file is an error: no log may go on from files that were only looked at.
    """

    _files: Files

    @property
    def keyring(self) -> Keyring:
        """The keys of the files below."""
        return keys_of(self._files)

    def open(self, path: str, create: bool = False) -> int:
        """Open what is there."""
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
        """Claim nothing."""

    def pwrite_synced(self, fd: int, buffers: Sequence[bytes], offset: int) -> int:
        """Leave it to `pwrite`."""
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
    """The operating system's files, opened so that neither they nor their disk need be writable."""

    access = os.O_RDONLY | os.O_NONBLOCK
