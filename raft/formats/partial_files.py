"""New files that get their name only when they are complete and durable."""

from __future__ import annotations

import contextlib
import fcntl
import glob
import os
import secrets
from typing import BinaryIO

from raft.errors import BadConfiguration


def open_partial(path: str) -> tuple[str, int]:
    """Make a file beside the absolute `path`, for its owner alone; return name and descriptor.

    Raises:
        BadConfiguration: there is a file `path` already.
        OSError: it cannot be made.
    """
    _refuse_existing(path)
    _remove_abandoned(path)
    temporary = f"{path}.{secrets.token_hex(4)}.partial"
    return temporary, _make_locked(temporary)


def publish(file: BinaryIO, temporary: str, path: str) -> None:
    """Sync and close a file of `open_partial`, rename it, and sync the directory.

    Raises:
        BadConfiguration: there is a file `path` by now.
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


def _make_locked(path: str) -> int:
    """Make a file, and lock it while it is open: so no other process takes it for abandoned."""
    while True:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with contextlib.suppress(OSError):
            # If a file system has no locks, no process removes anything either.
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if os.fstat(fd).st_nlink:
            return fd
        # Another writer of the same path came before the lock.
        os.close(fd)


def _remove_abandoned(path: str) -> None:
    """Remove the partial files of killed writers of `path`: no process locks them."""
    for abandoned in glob.glob(f"{glob.escape(path)}.{'[0-9a-f]' * 8}.partial"):
        with contextlib.suppress(OSError):
            fd = os.open(abandoned, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                os.unlink(abandoned)
            finally:
                os.close(fd)
