"""Reserved disk space, for the small files that a node must write on a full disk.

A full disk stops new commands, but not votes or reads, which use the preallocated segment
[RULES D4]. However, a node also records each of its own starts and each start of a peer, by
replacing a small file. A placeholder file of a few blocks reserves space for that. On a full disk
the placeholder is deleted, and then recreated from the space that the replaced file has freed.

A SQLite database has a second placeholder, because each start creates its `-shm` file anew.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

from raft.storage.files import NO_SPACE, Files, replace_file, write_all

RESERVED_NAME: Final = "held-room"
RESERVED_BYTES: Final = 16 * 1024
DATABASE_NAME: Final = "database-room"
DATABASE_BYTES: Final = 256 * 1024
BLOCK_BYTES: Final = 4096


def replace_in_reserved_space(files: Files, directory: str, name: str, content: bytes) -> None:
    """Like `replace_file`, but use the reserved space if the disk is full.

    Raises:
        OSError: an I/O error occurred, or the disk is full and no space was reserved.
    """
    try:
        replace_file(files, directory, name, content)
    except OSError as error:
        if error.errno not in NO_SPACE or not free_reserve(files, directory):
            raise
        replace_file(files, directory, name, content)
    # If the space cannot be reserved now, the next call tries again.
    with contextlib.suppress(OSError):
        _reserve_space(files, directory)


def reserve_for_database(files: Files, directory: str) -> None:
    """Create or enlarge the database's placeholder, as far as the disk has space for it."""
    path = os.path.join(directory, DATABASE_NAME)
    with contextlib.suppress(OSError):
        fd = files.open(path, create=DATABASE_NAME not in files.names(directory))
        try:
            # A single large write may fail as a whole, and would leave the rest to other programs.
            for offset in range(files.size(fd), DATABASE_BYTES, BLOCK_BYTES):
                write_all(files, fd, [bytes(BLOCK_BYTES)], offset)
        finally:
            files.close(fd)


def free_reserve(files: Files, directory: str, name: str = RESERVED_NAME) -> bool:
    """Free the reserved space; return whether there was any."""
    try:
        files.unlink(os.path.join(directory, name))
    except OSError:
        return False
    return True


def _reserve_space(files: Files, directory: str) -> None:
    """Create the placeholder file that reserves space, unless it exists."""
    path = os.path.join(directory, RESERVED_NAME)
    if RESERVED_NAME in files.names(directory):
        return
    fd = files.open(path, create=True)
    try:
        files.allocate(fd, 0, RESERVED_BYTES)
    except OSError:
        with contextlib.suppress(OSError):
            files.unlink(path)
        raise
    finally:
        files.close(fd)
