"""Direct socket writes, which bypass the transport's buffer when it is empty.

A Twisted transport buffers bytes until the next reactor turn, so each write costs a turn and two
changes to the polled events. Usually the socket can take all the bytes immediately, so that is
tried first. Any remainder goes through the transport, in order. So does everything on transports
that are not plain sockets, such as TLS.

The bytes are passed as a list of chunks, so that only the kernel copies large ones.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet import tcp

from raft.runtime.twisted_internals import EMPTY_BUFFERS, can_bypass, write_buffers
from raft.transport.boxes import Buffer

Write = Callable[[list[Buffer]], object]
"""A function that writes a list of chunks in order."""

MOST_CHUNKS: Final = 512
"""The most buffers passed to one `sendmsg`. It is below IOV_MAX, which is 1024 on Linux."""


def direct_write(transport: Any) -> Write:
    """Return a function that writes to `transport` in order, and at once if possible."""
    if not (isinstance(transport, tcp.Connection) and can_bypass(transport)):
        return lambda chunks: transport.write(b"".join(chunks))

    def write_at_once(chunks: list[Buffer]) -> None:
        if (
            write_buffers(transport) != EMPTY_BUFFERS  # These chunks must not overtake others.
            or transport.disconnecting
            or not transport.connected  # Twisted knows what to do with a closing connection.
            or transport.TLS  # They must pass through its encryption.
        ):
            transport.write(b"".join(chunks))
            return
        if len(chunks) > MOST_CHUNKS:
            chunks = [b"".join(chunks)]
        try:
            done = transport.socket.sendmsg(chunks)
        except OSError:
            # The socket is full, or broken: the reactor will report that.
            done = 0
        if (len(chunks) != 1 or done < len(chunks[0])) and (rest := _remainder(chunks, done)):
            transport.write(b"".join(rest))

    return write_at_once


def _remainder(chunks: list[Buffer], done: int) -> list[Buffer]:
    """Return what remains of `chunks` after the first `done` bytes."""
    for at, chunk in enumerate(chunks):
        if done < len(chunk):
            return [memoryview(chunk)[done:], *chunks[at + 1 :]]
        done -= len(chunk)
    return []
