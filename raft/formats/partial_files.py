"""New files that get their name only when they are complete and durable."""

from __future__ import annotations

import contextlib
import glob
import os
from typing import BinaryIO

from raft.errors import BadConfiguration


def open_partial(path: str) -> tuple[str, int]:
    """Create a private temporary file beside the absolute `path`; return its name and descriptor.

    Temporary files that killed writers of the same `path` have left are deleted first.

    Raises:
        BadConfiguration: `path` already exists.
        OSError: the file cannot be created.
    """
    _refuse_existing(path)
    _remove_abandoned(path)
    temporary = f"{path}.{os.urandom(4).hex()}.partial"
    return temporary, _make_locked(temporary)


def publish(file: BinaryIO, temporary: str, path: str) -> None:
    """Sync and close a file of `open_partial`, rename it, and sync the directory.

    Raises:
        BadConfiguration: a file has appeared at `path` meanwhile.
        OSError: it cannot be written.
    """
    file.flush()
    os.fsync(file.fileno())
    file.close()
    _refuse_existing(path)
    os.rename(temporary, path)
    directory = os.open(os.path.dirname(path), os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def _refuse_existing(path: str) -> None:
    if os.path.lexists(path):
        raise BadConfiguration(f"{path} exists already: name another file, or remove that one")


def _lock(fd: int) -> None:
    # Callers import this module too, and Windows has no fcntl.
    import fcntl

    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _make_locked(path: str) -> int:
    """Create and lock a file, so that no other process deletes it as abandoned."""
    while True:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with contextlib.suppress(OSError):
            # On a file system without locks, no other process deletes the file either.
            _lock(fd)
        if os.fstat(fd).st_nlink:
            return fd
        # Another writer of the same path deleted the file before it was locked.
        os.close(fd)


def _remove_abandoned(path: str) -> None:
    """Delete the partial files of killed writers of `path`, which are those that are not locked."""
    for abandoned in glob.glob(f"{glob.escape(path)}.{'[0-9a-f]' * 8}.partial"):
        with contextlib.suppress(OSError):
            fd = os.open(abandoned, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
            try:
                _lock(fd)
                os.unlink(abandoned)
            finally:
                os.close(fd)
