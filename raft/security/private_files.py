"""Reading and writing files that hold secrets or trust settings, with permission checks."""

from __future__ import annotations

import os
import shlex
import stat
from typing import TYPE_CHECKING, Final

from raft.errors import BadConfiguration

if TYPE_CHECKING:
    from pathlib import Path

FILE_BYTES: Final = 1 << 20


def read_guarded(path: str | os.PathLike[str], *, secret: bool) -> bytes:
    """Read a file that must not be world-writable, nor open to other users if it is `secret`.

    Raises:
        BadConfiguration: the permissions are too open, or the file cannot be read. The message
            names the remedy.
    """
    try:
        # Without O_NONBLOCK, opening a named pipe would block the process.
        with open(path, "rb", opener=lambda at, how: os.open(at, how | os.O_NONBLOCK)) as file:
            status = os.fstat(file.fileno())
            if not stat.S_ISREG(status.st_mode) or status.st_size > FILE_BYTES:
                raise BadConfiguration(
                    f"{path}: not a regular file, or larger than {FILE_BYTES} bytes; check the path"
                )
            content = file.read()
    except OSError as error:
        raise BadConfiguration(f"{path}: cannot be read: {error.strerror}") from error
    if secret and status.st_mode & (0o027 if _is_for_group(status) else 0o077):
        raise BadConfiguration(
            f"{path}: other users may read this secret; run: {_protection(path, status)}"
        )
    if status.st_mode & stat.S_IWOTH:
        raise BadConfiguration(f"{path}: anyone may write to it; run: chmod o-w {path}")
    return content


def _is_for_group(status: os.stat_result) -> bool:
    """Return whether root owns a file and may share it with its group, as service managers do."""
    return status.st_uid == 0 and (status.st_gid != 0 or os.geteuid() != 0)


def _protection(path: str | os.PathLike[str], status: os.stat_result) -> str:
    """Return the command that makes a secret private, and leaves it readable for the node."""
    name = shlex.quote(os.fspath(path))
    if not _is_for_group(status):
        return f"chmod 600 {name}"
    if os.geteuid() == 0 or status.st_gid in (os.getegid(), *os.getgroups()):
        return f"chmod 640 {name}"
    return f"chown {os.geteuid()} {name} && chmod 600 {name}"


def write_private(path: Path, content: bytes) -> None:
    """Write `content` to `path` atomically and durably, readable only by its owner.

    If root replaces a file of its own that another group may read, that remains so.
    """
    # Imported here so that clients start faster.
    import tempfile

    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(descriptor, 0o600)
            if os.geteuid() == 0 and path.exists():
                # A node must still be able to read a file that root renewed.
                old = path.stat()
                os.fchown(descriptor, old.st_uid, old.st_gid)
                if _is_for_group(old):
                    os.fchmod(descriptor, 0o600 | old.st_mode & stat.S_IRGRP)
            file.write(content)
            file.flush()
            os.fsync(descriptor)
        os.replace(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def change_marks(*paths: str) -> list[object]:
    """Return a value that differs after one of the files was written, replaced or removed."""
    marks: list[object] = []
    for path in filter(None, paths):
        try:
            found = os.stat(path)
        except OSError:
            marks.append(None)
        else:
            marks.append((found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns))
    return marks
