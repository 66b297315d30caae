"""Removal of stale Unix sockets that a killed process left behind.

Twisted keeps a symlink `PATH.lock` beside a socket, with the id of the listening process, and
refuses to listen while a process with that id exists. In a container one does exist, because the
new node gets the same process id as the killed one. The only reliable test is to connect to the
socket: if no process listens, the connection is refused.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import socket
import stat
from collections.abc import Iterator
from typing import Any

from attrs import frozen
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort, IStreamServerEndpoint
from twisted.python.failure import Failure
from zope.interface import implementer


@implementer(IStreamServerEndpoint)
@frozen
class CleanedSocket:
    """An endpoint that removes a stale Unix socket at `path`, then listens with `endpoint`."""

    endpoint: Any
    path: str

    def listen(self, protocolFactory: Any) -> Deferred[IListeningPort]:
        """See `IStreamServerEndpoint`."""
        with _locked_directory(os.path.dirname(self.path) or ".") as is_locked:
            if is_locked and _is_dead(self.path):
                _remove(self.path)
            listening: Deferred[IListeningPort] = self.endpoint.listen(protocolFactory)
            return listening.addErrback(self._explain)

    def _explain(self, failure: Failure) -> Failure:
        lock = f"{self.path}.lock"
        if failure.check(CannotListenError) or os.path.islink(lock) or not os.path.exists(lock):
            return failure
        reason = f"the file {lock} is in the way of the socket's lock; choose another path"
        raise CannotListenError(None, self.path, OSError(errno.EEXIST, reason))


@contextlib.contextmanager
def _locked_directory(directory: str) -> Iterator[bool]:
    """Lock `directory` against socket removal by other nodes; yield whether that succeeded.

    Without the lock, one of two starting nodes could mistake the other's new socket for stale.
    """
    try:
        fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        yield False
        return
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_locked = True
        except OSError:
            is_locked = False
        yield is_locked
    finally:
        os.close(fd)


def _is_dead(path: str) -> bool:
    """Return whether `path` is missing, or is a socket on which no process listens."""
    try:
        if not stat.S_ISSOCK(os.lstat(path).st_mode):
            return False
    except FileNotFoundError:
        return True
    except OSError:
        return False
    with socket.socket(socket.AF_UNIX) as asking:
        # Do not block: a hung process accepts no connection, but still owns the socket.
        asking.setblocking(False)
        return asking.connect_ex(path) in (errno.ECONNREFUSED, errno.ENOENT)


def _remove(path: str) -> None:
    # If one cannot be removed, the attempt to listen reports it.
    with contextlib.suppress(OSError):
        os.unlink(path)
    with contextlib.suppress(OSError):
        # Twisted's lock is a link to a process id. Any other file of that name is not ours.
        if os.readlink(f"{path}.lock").isdecimal():
            os.unlink(f"{path}.lock")
