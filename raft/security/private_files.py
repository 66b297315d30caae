"""Reading and writing files that hold secrets or trust settings, with permission checks."""

from __future__ import annotations

import os
import stat
import tempfile
from pathlib import Path
from typing import Final

from raft.errors import BadConfiguration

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
    # Service managers provide secrets as files that root owns and the service's group may read.
    is_handed_over = status.st_uid == 0 != os.geteuid()
    if secret and status.st_mode & (0o027 if is_handed_over else 0o077):
        raise BadConfiguration(f"{path}: other users may read this secret; run: chmod 600 {path}")
    if status.st_mode & stat.S_IWOTH:
        raise BadConfiguration(f"{path}: anyone may write to it; run: chmod o-w {path}")
    return content


def write_private(path: Path, content: bytes) -> None:
    """Write `content` to `path` atomically and durably, readable only by its owner."""
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(descriptor, 0o600)
            if os.geteuid() == 0 and path.exists():
                # A node must still be able to read a file that root renewed.
                os.fchown(descriptor, path.stat().st_uid, path.stat().st_gid)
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
