"""Writing at once: bytes go to the socket in this call, if nothing waits before them.

A transport of Twisted keeps its bytes until the reactor comes round again: two changes of the
polled events, and a turn of the reactor, for each write. Most writes here find a socket that takes
all of it, so that is tried first. The rest goes the ordinary way, in order, and so does everything
on transports that are no plain sockets, such as TLS.

Bytes come in pieces, so that only the system copies large ones.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet import tcp

from raft.runtime.twisted_internals import EMPTY_BUFFERS, can_bypass, write_buffers
from raft.transport.boxes import Piece

Write = Callable[[list[Piece]], object]
"""Writes pieces end to end."""

MOST_CHUNKS: Final = 512
"""Stays below the smallest limit on buffers in one call (IOV_MAX is 1024 on Linux)."""


def direct_write(transport: Any) -> Write:
    """Return a function that writes to `transport` in order, and at once if possible."""
    if not (isinstance(transport, tcp.Connection) and can_bypass(transport)):
        return lambda chunks: transport.write(b"".join(chunks))

    def write_at_once(chunks: list[Piece]) -> None:
        if (
            write_buffers(transport) != EMPTY_BUFFERS
            or transport.disconnecting
            or not transport.connected
            or transport.TLS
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
        if (len(chunks) != 1 or done < len(chunks[0])) and (rest := _behind(chunks, done)):
            transport.write(b"".join(rest))

    return write_at_once


def _behind(chunks: list[Piece], done: int) -> list[Piece]:
    """Return the pieces after the first `done` bytes of `chunks`."""
    for at, chunk in enumerate(chunks):
        if done < len(chunk):
            return [memoryview(chunk)[done:], *chunks[at + 1 :]]
        done -= len(chunk)
    return []
