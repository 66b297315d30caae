"""Notices that the program has closed a socket's descriptor, as it does to become a daemon.

The number may then belong to another file, which the socket must neither use nor close.
"""

from __future__ import annotations

import os
import socket
import weakref


class Ownership:
    """Remembers which file a socket's descriptor refers to."""

    def __init__(self, owned: socket.socket) -> None:
        """Watch `owned` for as long as this object lives."""
        self._socket, self._file = owned, _file_of(owned)
        # The garbage collector and the interpreter's exit close sockets too.
        self._finalizer = weakref.finalize(self, _verify, owned, self._file)

    def verify(self) -> bool:
        """Return whether the socket still has its descriptor. If not, it forgets the number."""
        return _verify(self._socket, self._file)

    def release(self) -> None:
        """Verify the socket for the last time.

        Otherwise a finalizer does that, and Python discards a Ctrl-C that arrives in a finalizer.
        """
        self._finalizer()

    def close(self) -> None:
        """Close the descriptor, if it is still that of the socket."""
        if self.verify():
            self._socket.close()
        self.release()


def _verify(owned: socket.socket, file: tuple[int, ...] | None) -> bool:
    if _file_of(owned) != file:
        owned.detach()
    return owned.fileno() >= 0


def _file_of(owned: socket.socket) -> tuple[int, ...] | None:
    # On Windows, sockets have no file descriptors.
    if os.name != "posix":
        return None
    try:
        found = os.fstat(owned.fileno())
    except OSError:
        return None
    return found.st_dev, found.st_ino
