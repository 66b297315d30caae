"""The source of a backup on a node that has lost its directory, and so has no snapshot file."""

from __future__ import annotations

from twisted.internet.defer import Deferred, DeferredQueue, fail
from twisted.python.failure import Failure

from raft.errors import NotFound
from raft.node.snapshots.snapshots import Snapshots


class StateStream:
    """Reads a snapshot from the state machine as fast as its reader asks for it.

    Attributes:
        meta: the snapshot's metadata.
    """

    def __init__(self, snapshots: Snapshots) -> None:
        """Begin a snapshot of the applied state."""
        self._chunks: DeferredQueue[tuple[bytes | Failure, Deferred[None]]] = DeferredQueue()
        self._reactor = snapshots.context.reactor
        self._buffer = bytearray()
        self._has_ended = False
        self.meta, copied = snapshots.stream(self._write)
        copied.addCallback(lambda _: b"").addBoth(lambda end: self._chunks.put((end, Deferred())))

    def _write(self, chunks: list[bytes]) -> Deferred[None]:
        if self._has_ended:
            return fail(NotFound("the backup was given up"))
        taken: Deferred[None] = Deferred()
        self._chunks.put((b"".join(chunks), taken))
        return taken

    async def read(self, size_bytes: int) -> bytes:
        """Return up to `size_bytes`, or b"" at the end. It raises the state machine's errors."""
        while len(self._buffer) < size_bytes and not self._has_ended:
            chunk, taken = await self._chunks.get()
            if isinstance(chunk, Failure):
                chunk.raiseException()
            self._buffer += chunk
            self._has_ended = not chunk
            # Each chunk gets its own turn of the reactor, as it does when a file is written.
            self._reactor.callLater(0, taken.callback, None)
        found = bytes(self._buffer[:size_bytes])
        del self._buffer[:size_bytes]
        return found

    def close(self) -> None:
        """Abandon the snapshot, unless it is complete."""
        self._has_ended = True
        if self._chunks.pending:
            _, taken = self._chunks.pending.pop()
            taken.callback(None)
