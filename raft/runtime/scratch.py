"""Temporary directories that are removed when the program ends, even if it is killed.

A killed process cannot clean up. So each of these directories is locked while its process lives,
and a process that creates a new one deletes all that are not locked. A marker file that holds the
directory's own name distinguishes them from a user's directories, including copied or renamed ones.
"""

from __future__ import annotations

import atexit
import contextlib
import fcntl
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

YOUNG_SECONDS: Final = 60.0
"""Younger directories are never deleted, because their process or node may not have locked them
yet.
"""
TRIES: Final = 10
MARKER_NAME: Final = ".raft-scratch"

_held: dict[str, tuple[int, int]] = {}
"""Maps each path to the descriptor that locks it and the id of the process that created it."""


def make_scratch(prefix: str) -> str:
    """Create a temporary directory and return its path. `remove_scratch` or exit removes it.

    This first deletes the directories with the same `prefix` that killed processes have left.
    """
    _remove_abandoned(prefix)
    path = tempfile.mkdtemp(prefix=prefix)
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    with contextlib.suppress(OSError):
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    _held[path] = fd, os.getpid()
    atexit.register(remove_scratch, path)
    Path(path, MARKER_NAME).write_bytes(os.fsencode(os.path.basename(path)))
    return path


def remove_scratch(path: str) -> None:
    """Remove a directory of `make_scratch` with its content; a second call does nothing."""
    fd, owner = _held.pop(path, (-1, 0))
    if owner != os.getpid():
        # It was already removed, or this is a forked child and the parent owns it.
        return
    for _ in range(TRIES):
        shutil.rmtree(path, ignore_errors=True)
        if not os.path.lexists(path):
            break
        # A thread of a node that is still running has just created another file.
        time.sleep(0.01)
    os.close(fd)


@contextlib.contextmanager
def scratch_directory(prefix: str) -> Iterator[str]:
    """Yield the path of `make_scratch`, and remove the directory at the end of the block."""
    path = make_scratch(prefix)
    try:
        yield path
    finally:
        remove_scratch(path)


def _remove_abandoned(prefix: str) -> None:
    for path in Path(tempfile.gettempdir()).glob(f"{prefix}*"):
        with contextlib.suppress(OSError):
            status = path.lstat()
            is_young = abs(time.time() - status.st_mtime) < YOUNG_SECONDS
            if status.st_uid != os.geteuid() or path.is_symlink() or is_young:
                continue
            if (path / MARKER_NAME).read_bytes() != os.fsencode(path.name):
                continue
            with _locked(path), contextlib.ExitStack() as nodes:
                for lock in path.rglob("lock"):
                    # Nodes may have outlived the process that started them.
                    nodes.enter_context(_locked(lock))
                shutil.rmtree(path, ignore_errors=True)


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Lock the directory; raise OSError if another process has locked it."""
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(fd)
