"""The file system interface, through which all writes of the storage package pass.

`Files` lists the operations that storage needs from the operating system, and `RealFiles`
implements them. Tests substitute a recording implementation, to enumerate what a crash could leave
behind and to make single calls fail.

As with system calls, a read or write may be short or interrupted. Only `write_all` and `read_all`
retry them. A failed fsync is never retried, because the kernel may then have forgotten which pages
were dirty [RULES D3].
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import stat
import struct
import sys
from collections.abc import Sequence
from typing import Protocol

from raft.errors import StorageFailed, StorageFull
from raft.security.keys import NO_KEYS, Keyring

FILE_MODE = 0o600
MOST_BUFFERS = 512
"""The most buffers passed to one write. It is below IOV_MAX, which is 1024 on Linux."""

_DSYNC: int = getattr(os, "RWF_DSYNC", 0)
_FLAGS = struct.Struct("I")
_LONG_BYTES = struct.calcsize("l")
_GET_FLAGS, _SET_FLAGS = 0x80006601 | _LONG_BYTES << 16, 0x40006602 | _LONG_BYTES << 16
_NO_COW = 0x00800000

NO_DESCRIPTOR = (errno.EMFILE, errno.ENFILE)
NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
FULL = (*NO_SPACE, *NO_DESCRIPTOR)
"""Errors that mean a lack of space or descriptors. The files themselves are intact [RULES D4]."""
MISSING = (FileNotFoundError, NotADirectoryError)


class Files(Protocol):
    """The file system operations that storage needs. Every method may raise OSError.

    Called from the writer thread, from the thread that recovers, and from any thread that
    writes a snapshot: calls on different files may overlap.
    """

    def open(self, path: str, create: bool = False) -> int:
        """Open for reading and writing, following no symlink. With `create` it must not exist."""

    def close(self, fd: int) -> None:
        """Close; unsynced writes stay unsynced."""

    def size(self, fd: int) -> int:
        """Return the size in bytes."""

    def pread(self, fd: int, size_bytes: int, offset: int) -> bytes:
        """Read up to `size_bytes`; b"" at the end of the file."""

    def pwrite(self, fd: int, buffers: Sequence[bytes], offset: int) -> int:
        """Write the buffers in order at `offset`; return how many bytes were written."""

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        """Allocate disk space for the byte range, or fail with ENOSPC."""

    def fdatasync(self, fd: int) -> None:
        """Bring the file's bytes, and its size if it grew, to stable storage."""

    def pwrite_synced(self, fd: int, buffers: Sequence[bytes], offset: int) -> int:
        """Write and sync in one call; return how many bytes are durable, 0 without such a call."""

    def rename(self, old: str, new: str) -> None:
        """Atomically rename `old` to `new`, replacing any file of that name."""

    def unlink(self, path: str) -> None:
        """Delete a file."""

    def sync_directory(self, path: str) -> None:
        """Make the directory's entries durable."""

    def names(self, path: str) -> list[str]:
        """Return the names in a directory, sorted."""


class RealFiles:
    """The real file system. New files are private to their owner, and symlinks are not followed."""

    keyring = NO_KEYS
    access = os.O_RDWR

    def __init__(self, keyring: Keyring = NO_KEYS) -> None:
        """Hold `keyring` for all code that reads or writes segments and snapshots through this."""
        self.keyring = keyring

    def open(self, path: str, create: bool = False) -> int:
        """Open without following a link; a created file is 0600 whatever the umask."""
        flags = self.access | os.O_CLOEXEC | os.O_NOFOLLOW
        if not create:
            fd = os.open(path, flags)
            if not stat.S_ISREG(os.fstat(fd).st_mode):
                os.close(fd)
                raise OSError(errno.EINVAL, "not a regular file", path)
            return fd
        fd = os.open(path, flags | os.O_CREAT | os.O_EXCL, FILE_MODE)
        os.fchmod(fd, FILE_MODE)
        return fd

    def close(self, fd: int) -> None:
        """Close the descriptor."""
        os.close(fd)

    def size(self, fd: int) -> int:
        """Return the file's size in bytes."""
        return os.fstat(fd).st_size

    def pread(self, fd: int, size_bytes: int, offset: int) -> bytes:
        """Make one `pread` call, which may return fewer bytes."""
        return os.pread(fd, size_bytes, offset)

    def pwrite(self, fd: int, buffers: Sequence[bytes], offset: int) -> int:
        """Make one `pwritev` call, which may write fewer bytes."""
        return os.pwritev(fd, buffers, offset)

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        """Preallocate space. If the file system cannot, the caller's zero fill allocates it."""
        if not offset:
            _overwrite_in_place(fd)
        if hasattr(os, "posix_fallocate"):
            try:
                os.posix_fallocate(fd, offset, size_bytes)
            except OSError as error:
                if error.errno not in (errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS):
                    raise

    def fdatasync(self, fd: int) -> None:
        """Flush the file to the physical medium, which on macOS requires F_FULLFSYNC."""
        if hasattr(fcntl, "F_FULLFSYNC"):
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        else:
            os.fdatasync(fd)

    def pwrite_synced(self, fd: int, buffers: Sequence[bytes], offset: int) -> int:
        """Write once with RWF_DSYNC, which acts as O_DSYNC does: see pwritev2(2) and open(2)."""
        try:
            return os.pwritev(fd, buffers, offset, _DSYNC) if _DSYNC else 0
        except NotImplementedError:
            return 0
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.ENOSYS):
                raise
            return 0

    def rename(self, old: str, new: str) -> None:
        """Rename atomically."""
        os.rename(old, new)

    def unlink(self, path: str) -> None:
        """Delete the file."""
        os.unlink(path)

    def sync_directory(self, path: str) -> None:
        """Sync the directory."""
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)

    def names(self, path: str) -> list[str]:
        """List the directory."""
        return sorted(os.listdir(path))


def _overwrite_in_place(fd: int) -> None:
    """Turn copy-on-write off for an empty file, as `chattr +C` does; see ioctl_iflags(2).

    Otherwise btrfs needs new space for each write into allocated space, and fails if it has none.
    That write could not be retried [RULES D3, D4]. Other file systems refuse the flag.
    """
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            flags = _FLAGS.unpack_from(fcntl.ioctl(fd, _GET_FLAGS, bytes(_LONG_BYTES)))[0]
            fcntl.ioctl(fd, _SET_FLAGS, _FLAGS.pack(flags | _NO_COW).ljust(_LONG_BYTES, b"\0"))


def keys_of(files: Files) -> Keyring:
    """Return the encryption keys that `files` carries, or an empty keyring."""
    return getattr(files, "keyring", NO_KEYS)


def drop_cached(files: Files, fd: int, offset: int, size_bytes: int) -> None:
    """Advise the kernel to free the cached pages of a range that has been synced."""
    if isinstance(files, RealFiles) and hasattr(os, "posix_fadvise"):
        with contextlib.suppress(OSError):
            os.posix_fadvise(fd, offset, size_bytes, os.POSIX_FADV_DONTNEED)


def write_all(files: Files, fd: int, buffers: Sequence[bytes], offset: int) -> int:
    """Write all the buffers at `offset`, even if single writes are short; return their size."""
    if len(buffers) > MOST_BUFFERS:
        buffers = [b"".join(buffers)]
    total = sum(map(len, buffers))
    written = 0
    while written < total:
        try:
            count = files.pwrite(fd, buffers, offset + written)
        except InterruptedError:
            continue
        if count <= 0:
            raise OSError(errno.EIO, "the operating system wrote no bytes and reported no error")
        written += count
        if written < total:
            buffers = [b"".join(buffers)[count:]]
    return total


def read_all(files: Files, fd: int, size_bytes: int, offset: int) -> bytes:
    """Read `size_bytes` from `offset`. The result is shorter only at the end of the file."""
    chunks: list[bytes] = []
    while size_bytes > 0:
        try:
            chunk = files.pread(fd, size_bytes, offset)
        except InterruptedError:
            continue
        if not chunk:
            break
        chunks.append(chunk)
        size_bytes -= len(chunk)
        offset += len(chunk)
    return chunks[0] if len(chunks) == 1 else b"".join(chunks)


def read_file(files: Files, path: str, most_bytes: int | None = None) -> bytes | None:
    """Return the content of a file, or only its first `most_bytes`; None if there is no file."""
    try:
        fd = files.open(path)
    except FileNotFoundError:
        return None
    try:
        return read_all(files, fd, files.size(fd) if most_bytes is None else most_bytes, 0)
    finally:
        files.close(fd)


def sync(files: Files, fd: int) -> None:
    """Fsync the file. Only an interrupted call is retried, because it has not failed."""
    while True:
        try:
            return files.fdatasync(fd)
        except InterruptedError:
            continue


def replace_file(files: Files, directory: str, name: str, content: bytes) -> None:
    """Atomically replace the file `name`: write a copy, fsync, rename, fsync the directory."""
    path = os.path.join(directory, name)
    temporary = path + ".tmp"
    with contextlib.suppress(FileNotFoundError):
        files.unlink(temporary)
    fd = files.open(temporary, create=True)
    try:
        write_all(files, fd, [content], 0)
        sync(files, fd)
    finally:
        files.close(fd)
    files.rename(temporary, path)
    files.sync_directory(directory)


def failure(path: str, error: OSError, doing: str) -> StorageFailed | StorageFull:
    """Convert an OSError into a storage error that names the path, the action and the remedy."""
    if error.errno in NO_DESCRIPTOR:
        return StorageFull(
            f"{path}: no file descriptor left while {doing} ({error}); raise the limit of open "
            "files, or close some connections"
        )
    if error.errno in FULL:
        return StorageFull(
            f"{path}: no space while {doing} ({error}); free some space on that disk"
        )
    return StorageFailed(
        f"{path}: {error} while {doing}; check the disk and its permissions, then start again"
    )
