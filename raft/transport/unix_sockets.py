"""UNIX sockets that a killed process left behind.

Twisted keeps a link `PATH.lock` beside a socket, with the number of the process that listens, and
refuses to listen while a process of that number runs. In a container that is so: the killed
node had the same number as the one that starts. Only the socket itself tells: if no process
listens, the system refuses the connection.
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
    """Listens by `endpoint` on the UNIX socket `path`, after a dead one was removed."""

    endpoint: Any
    path: str

    def listen(self, protocolFactory: Any) -> Deferred[IListeningPort]:
        """See `IStreamServerEndpoint`."""
        with _alone_in(os.path.dirname(self.path) or ".") as is_alone:
            if is_alone and _is_dead(self.path):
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
def _alone_in(directory: str) -> Iterator[bool]:
    """Keep other nodes from removing sockets in `directory`; yield False if that is impossible.

    Of two nodes that start at one time, the second would take the first one's new socket for dead.
    """
    try:
        fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        yield False
        return
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_alone = True
        except OSError:
            is_alone = False
        yield is_alone
    finally:
        os.close(fd)


def _is_dead(path: str) -> bool:
    """Tell whether a socket, or the link beside one, is there without a process that listens."""
    try:
        if not stat.S_ISSOCK(os.lstat(path).st_mode):
            return False
    except FileNotFoundError:
        return True
    except OSError:
        return False
    with socket.socket(socket.AF_UNIX) as asking:
        # A process that hangs takes no connection, and listens all the same.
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
