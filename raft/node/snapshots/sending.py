"""Sends snapshots to peers whose next entry has been compacted [RULES N5].

Flow control uses a window of bytes that the receiver acknowledges. A transfer resumes from the
receiver's offset if it stalls (a chunk was lost, or the connection broke), or if that offset falls
because the receiver restarted. Chunks in flight do not count as a stall, and the stall timeout
adapts to the receiver's speed, so that neither a slow link nor a slow receiver gets duplicates. An
optional rate limit covers all transfers together, and waiting for it does not count as a stall. A
failed transfer is retried after a backoff.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
from attrs import Factory, define, evolve, field
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.core import events as ev
from raft.core import messages as ms
from raft.core import outputs as out
from raft.core.roles import Leader
from raft.errors import NotFound, StorageDamaged
from raft.interfaces import SnapshotMeta
from raft.node.context import NodeContext
from raft.node.snapshots.receiving import Origin
from raft.transport.wire import SnapshotChunk

_log = Logger()

CHUNK_BYTES = 256 * 1024
WINDOW_BYTES = 4 << 20
CHUNKS_PER_SECOND = 10
"""Under a rate limit, chunks are made small enough to send at least this many per second."""
STALL_SECONDS = 1.0
"""After at least this long without progress, sending resumes from the receiver's offset."""
LONGEST_STALL_SECONDS = 10.0
GIVE_UP_SECONDS = 30.0
"""A transfer fails after this long without progress. Its total duration is not limited."""
MOST_FALLS = 3
"""A transfer fails if the receiver loses its partial snapshot more often than this."""
FIRST_BACKOFF_SECONDS = 0.5
LONGEST_BACKOFF_SECONDS = 10.0
WAIT_SECONDS = 0.005


@define(eq=False)
class Transfer:
    """The transfer of the snapshot up to `index` to `peer`, in `term`."""

    peer: str
    index: int
    term: int
    sequence: int
    """A number that responses echo, so that responses to an earlier transfer can be ignored."""
    moved_at: float
    """The time at which the receiver last made progress."""
    acknowledged_bytes: int = 0
    sent_sequence: int = 0
    """The leader's sequence when the last chunk was sent."""
    stall_seconds: float = STALL_SECONDS
    fell_back: bool = False
    """Whether the receiver has lost bytes that it had acknowledged."""
    falls: int = 0
    installed: bool = False
    running: Deferred[None] | None = None

    def moved(self, now: float) -> None:
        """Record progress, and adapt the stall timeout to the time that it took."""
        gap = now - self.moved_at
        self.moved_at = now
        self.stall_seconds = min(max(STALL_SECONDS, 2 * gap), LONGEST_STALL_SECONDS)

    def check_progress(self, now: float) -> None:
        """Raise `NotFound` if the transfer has stalled or restarted too much to continue."""
        if self.installed:
            return
        if now - self.moved_at > GIVE_UP_SECONDS:
            raise NotFound("the receiver made no progress for too long with this snapshot")
        if self.falls > MOST_FALLS:
            raise NotFound("the receiver repeatedly lost the part that it had received")

    def stalled(self) -> None:
        """Double the stall timeout, because the receiver may only be slow."""
        self.stall_seconds = min(2 * self.stall_seconds, LONGEST_STALL_SECONDS)


@define(eq=False)
class Reading:
    """Reads the chunks of a snapshot file in a thread, so that a slow disk blocks nothing.

    The file is closed only while no thread is reading it.
    """

    _chunks: Iterator[bytes]
    _in_thread: Callable[..., Deferred[object]]
    hash: hashlib._Hash = field(factory=hashlib.sha256, repr=False)
    """The hash of all bytes read, which the receiver compares with its own at the end."""
    _is_reading: bool = False
    _is_closed: bool = False

    def next(self) -> Deferred[Any]:
        """Fire with the next chunk, or None at the end. Cancelling does not abort the read."""
        fired: Deferred[Any] = Deferred()
        self._is_reading = True
        self._in_thread(self._read_next).addBoth(self._read).addBoth(fired.callback)
        return fired

    def _read_next(self) -> bytes | None:
        found = next(self._chunks, None)
        if found is not None:
            self.hash.update(found)
        return found

    def _read(self, result: object) -> object:
        self._is_reading = False
        if self._is_closed:
            self.close()
        return result

    def close(self) -> None:
        """Close the file, as soon as no thread is reading it."""
        self._is_closed = True
        close = getattr(self._chunks, "close", None)
        if close is not None and not self._is_reading:
            close()


@define(eq=False)
class SendingSnapshots:
    """The snapshot transfers of a leader, at most one per peer."""

    context: NodeContext
    in_thread: Callable[..., Deferred[object]]
    rate_limiter: ByteRateLimiter
    damaged: Callable[[], None]
    """Called when the newest snapshot turns out to be damaged."""
    sent_bytes: int = 0
    """The number of snapshot bytes sent, including retransmissions."""
    _transfers: dict[str, Transfer] = Factory(dict)
    _failures: dict[str, int] = Factory(dict)
    """The number of failed transfers to each peer since its last successful one."""

    @property
    def indexes(self) -> list[int]:
        """The last index of each snapshot that is being sent."""
        return [transfer.index for transfer in self._transfers.values()]

    @property
    def promising(self) -> list[int]:
        """The `indexes` of the transfers for whose sake the leader keeps more of its log.

        A receiver with a full disk stores nothing, or loses its part again and again. A transfer
        that succeeds after a failure may be of no use, but then the next one counts again.
        """
        return [
            each.index
            for each in self._transfers.values()
            if each.acknowledged_bytes and not each.falls and not self.has_failed(each.peer)
        ]

    def has_failed(self, peer: str) -> bool:
        """Return whether the last transfer to `peer` has failed."""
        return peer in self._failures

    def begin(self, start: out.StartSnapshot) -> None:
        """Send the newest snapshot to a peer whose next entry is compacted away.

        It does nothing if a transfer to that peer is running. The core gets `SnapshotSent` when the
        transfer ends.
        """
        if start.peer in self._transfers:
            return
        server = self.context.server
        transfer = Transfer(
            start.peer,
            server.snapshot_index,
            server.current_term,
            start.sequence,
            self.context.clock(),
        )
        self._transfers[start.peer] = transfer
        transfer.running = Deferred.fromCoroutine(self._send(transfer))
        transfer.running.addErrback(self._failed, start.peer)
        transfer.running.addBoth(lambda _: self._ended(transfer))

    def _failed(self, failure: Failure, peer: str) -> None:
        if failure.check(CancelledError):
            return
        self._failures[peer] = self._failures.get(peer, 0) + 1
        _log.warn("Sending a snapshot to {peer} failed: {reason}", peer=peer, reason=failure.value)
        if failure.check(StorageDamaged):
            # No peer can use this snapshot, so replace it before the next attempt.
            self.damaged()

    def _backoff_seconds(self, peer: str) -> float:
        failures = self._failures.get(peer, 0)
        if not failures:
            return 0.0
        return min(FIRST_BACKOFF_SECONDS * 2.0 ** min(failures - 1, 16), LONGEST_BACKOFF_SECONDS)

    def _ended(self, transfer: Transfer) -> None:
        if transfer.installed:
            self._failures.pop(transfer.peer, None)
        self._transfers.pop(transfer.peer, None)
        if self.context.turns.is_open:
            ended = ev.SnapshotSent(transfer.peer, transfer.index, transfer.installed)
            self.context.turns.post(ended)

    async def _send(self, transfer: Transfer) -> None:
        clock = self.context.clock
        if wait_seconds := self._backoff_seconds(transfer.peer):
            await self._wait(wait_seconds)
            transfer.moved_at = clock()
            # A newer snapshot may have been taken during the backoff.
            transfer.index = self.context.server.snapshot_index
        while not transfer.installed:
            transfer.fell_back = False
            await self._send_from_there(transfer)
            idle_since = clock()
            while not (transfer.installed or transfer.fell_back):
                if self._is_stalled(transfer, idle_since):
                    transfer.stalled()
                    break
                await self._wait(WAIT_SECONDS)
            transfer.check_progress(clock())

    async def _send_from_there(self, transfer: Transfer) -> None:
        """Send from the receiver's offset, until everything is sent or the transfer stalls."""
        try:
            meta, chunks = self.context.storage.open_snapshot(transfer.index)
        except KeyError:
            reason = f"the snapshot up to {transfer.index} was replaced by a newer one"
            raise NotFound(reason) from None
        reading = Reading(chunks, self.in_thread)
        try:
            await self._send_chunks(transfer, meta, reading)
        finally:
            reading.close()

    async def _send_chunks(self, transfer: Transfer, meta: SnapshotMeta, reading: Reading) -> None:
        origin = msgspec.msgpack.encode(Origin(meta.time_us, meta.machine, meta.machine_version))
        message = _message(transfer, meta)
        offset = 0
        while (found := await reading.next()) is not None:
            for chunk in self._chunks(found):
                offset += len(chunk)
                # The receiver may already have this chunk, from before this node restarted.
                if offset <= transfer.acknowledged_bytes:
                    continue
                if delay := self.rate_limiter.claim(len(chunk)):
                    await self._wait(delay)
                if not await self._has_window(transfer, offset):
                    return
                box = SnapshotChunk.of(offset - len(chunk), chunk, -1, origin)
                if not self._send_chunk(transfer, message, box):
                    return
                self.sent_bytes += len(chunk)
                await self._wait(0)
        last = SnapshotChunk.of(offset, b"", offset, origin, reading.hash.digest())
        self._send_chunk(transfer, evolve(message, done=True), last)

    def _send_chunk(
        self, transfer: Transfer, message: ms.InstallSnapshot, chunk: SnapshotChunk
    ) -> bool:
        if isinstance(leader := self.context.server.state, Leader):
            transfer.sent_sequence = leader.sequence
        return self.context.network.send(transfer.peer, message, b"", chunk)

    def _is_stalled(self, transfer: Transfer, since: float) -> bool:
        """Return whether to send again, after a wait for the receiver that began at `since`."""
        now, leader = self.context.clock(), self.context.server.state
        if now - max(since, transfer.moved_at) < transfer.stall_seconds:
            return False
        progress = leader.progress.get(transfer.peer) if isinstance(leader, Leader) else None
        if progress is None or now - max(progress.heard_at, transfer.moved_at) > GIVE_UP_SECONDS:
            return True
        # A connection keeps the order. So the chunks are in flight until the receiver answers a
        # heartbeat that was sent after them, and has not overtaken them.
        return progress.acked_sequence > max(transfer.sent_sequence, progress.append_sequence)

    async def _has_window(self, transfer: Transfer, end: int) -> bool:
        """Wait until the window admits the chunk that ends at byte `end`, or return False."""
        since = self.context.clock()
        while not transfer.fell_back and end - transfer.acknowledged_bytes > WINDOW_BYTES:
            if self._is_stalled(transfer, since):
                return False
            await self._wait(WAIT_SECONDS)
        return not (transfer.fell_back or transfer.installed)

    def _chunks(self, chunk: bytes) -> Iterator[bytes]:
        rate = self.rate_limiter.bytes_per_second or CHUNK_BYTES * CHUNKS_PER_SECOND
        most_bytes = max(1, min(rate // CHUNKS_PER_SECOND, CHUNK_BYTES))
        for start in range(0, len(chunk), most_bytes):
            yield chunk[start : start + most_bytes]

    def _wait(self, seconds: float) -> Deferred[None]:
        return deferLater(self.context.reactor, seconds, lambda: None)

    def acknowledged(self, peer: str, result: ms.InstallSnapshotResult) -> None:
        """Record the progress that a receiver reports."""
        transfer = self._transfers.get(peer)
        if transfer is None or result.term != transfer.term:
            return
        if result.done and result.match_index >= transfer.index:
            transfer.installed = True
        if result.sequence != transfer.sequence:
            return
        if result.offset_bytes > transfer.acknowledged_bytes:
            transfer.moved(self.context.clock())
        elif result.offset_bytes < transfer.acknowledged_bytes:
            transfer.fell_back = True
            transfer.falls += 1
        transfer.acknowledged_bytes = result.offset_bytes

    def role_changed(self, change: out.RoleChanged) -> None:
        """Cancel the transfers if this node no longer leads in the term in which they began."""
        for transfer in list(self._transfers.values()):
            leads = change.role is out.Role.LEADER and change.term == transfer.term
            if not leads and transfer.running is not None:
                transfer.running.cancel()

    def stop(self) -> None:
        """Cancel all transfers."""
        for transfer in list(self._transfers.values()):
            if transfer.running is not None:
                transfer.running.cancel()


def _message(transfer: Transfer, meta: SnapshotMeta) -> ms.InstallSnapshot:
    return ms.InstallSnapshot(
        transfer.term,
        meta.index,
        meta.term,
        meta.configuration,
        meta.configuration_index,
        transfer.sequence,
    )


@define(eq=False)
class ByteRateLimiter:
    """A rate limiter that grants bytes in the order in which they are claimed.

    Attributes:
        bytes_per_second: 0 for no limit.
    """

    bytes_per_second: int
    clock: Callable[[], float]
    _free_at: float = -math.inf

    def claim(self, size_bytes: int) -> float:
        """Claim `size_bytes`, and return the seconds to wait before sending them."""
        if not self.bytes_per_second:
            return 0.0
        now = self.clock()
        begin = max(now, self._free_at)
        self._free_at = begin + size_bytes / self.bytes_per_second
        return begin - now
