"""Writes a snapshot from the leader to disk, and reports it to the core once it is durable."""

from __future__ import annotations

import hashlib
from collections.abc import Callable

import msgspec
from attrs import define, evolve, field
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.codec import UNREADABLE
from raft.core import events as ev
from raft.core import messages as ms
from raft.errors import RaftError, StateMachineFailed, StorageFull
from raft.interfaces import ISnapshotWriter, SnapshotMeta
from raft.node.context import NodeContext
from raft.transport.wire import SnapshotChunk


class Origin(msgspec.Struct, array_like=True, frozen=True):
    """The metadata of a snapshot that the InstallSnapshot message does not carry."""

    time_us: int
    machine: str
    machine_version: int


_decode_origin = msgspec.msgpack.Decoder(Origin).decode


def read_origin(meta: bytes) -> Origin:
    """Decode a snapshot's metadata, or raise `StateMachineFailed` if it is unreadable."""
    try:
        return _decode_origin(meta)
    except UNREADABLE as error:
        raise StateMachineFailed(f"the snapshot's metadata cannot be read: {error}") from error


@define(eq=False)
class Arrival:
    """A snapshot that is being received."""

    sender: str
    index: int
    term: int
    writer: ISnapshotWriter
    hash: hashlib._Hash = field(factory=hashlib.sha256, repr=False)
    """The hash of all bytes received so far."""
    offset_bytes: int = 0
    finished: bool = False

    def write(self, chunk: bytes) -> None:
        """Append the next chunk."""
        self.writer.write(chunk)
        self.hash.update(chunk)
        self.offset_bytes += len(chunk)

    def check_whole(self, last: SnapshotChunk) -> None:
        """Raise `StateMachineFailed` unless the received bytes are exactly those that were sent.

        Each chunk has its own checksum. But a restarted leader may have a different snapshot with
        the same index and term, and the chunks of the two must not be mixed.
        """
        if self.offset_bytes > last.total_bytes:
            text = (
                f"{self.offset_bytes} bytes arrived, but the snapshot has only {last.total_bytes}"
            )
            raise StateMachineFailed(text)
        if last.digest and last.digest != self.hash.digest():
            raise StateMachineFailed(
                "the received snapshot does not match its digest: its chunks come from different "
                "snapshots, or were damaged"
            )


@define(eq=False)
class Receiving:
    """Receives one snapshot at a time. A new one replaces one that is incomplete."""

    context: NodeContext
    in_thread: Callable[..., Deferred[object]]
    stored_bytes: int = 0
    """The size of the last snapshot that was stored."""
    _arrival: Arrival | None = None

    def receive(
        self, sender: str, message: ms.InstallSnapshot, chunk: SnapshotChunk
    ) -> ms.InstallSnapshot:
        """Write a chunk, and return the message that the core should process now.

        The core learns of the last chunk only later, when the snapshot is durable.

        A chunk from an older term, or of a snapshot whose entries are already committed here, is
        not written. If writing fails, the partial snapshot is dropped and a warning is logged.
        """
        server = self.context.server
        if message.term < server.current_term:
            return evolve(message, done=False)
        if message.last_included_index <= server.commit_index:
            if self._arrival is not None and self._arrival.index <= server.commit_index:
                # The log or another snapshot has made the partial snapshot unnecessary.
                self.drop()
            return evolve(message, done=True)
        try:
            self._take_in(sender, message, chunk)
        except RaftError as error:
            # The leader will retry, and this node keeps serving its current state. If the disk has
            # failed, the storage stops the node.
            text = "A snapshot from {sender} was dropped: {error}"
            self.context.complaints.warn(text, sender, sender=sender, error=error)
            self._note_failure(error, message.last_included_index)
            self.drop()
        return evolve(message, done=False)

    def _take_in(self, sender: str, message: ms.InstallSnapshot, chunk: SnapshotChunk) -> None:
        arrival = self._arrival_of(sender, message, chunk)
        if arrival is None or arrival.finished:
            return
        # A restarted leader may use different chunk boundaries than before.
        known_bytes = arrival.offset_bytes - chunk.offset_bytes
        if 0 <= known_bytes < len(chunk.chunk):
            arrival.write(chunk.chunk[known_bytes:])
        if message.done and 0 <= chunk.total_bytes <= arrival.offset_bytes:
            arrival.check_whole(chunk)
            arrival.finished = True
            self.in_thread(arrival.writer.commit).addCallbacks(
                lambda _: self._stored(arrival, message),
                lambda failure: self._not_stored(arrival, failure),
            )

    def _arrival_of(
        self, sender: str, message: ms.InstallSnapshot, chunk: SnapshotChunk
    ) -> Arrival | None:
        arrival = self._arrival
        key = (sender, message.last_included_index, message.last_included_term)
        if arrival and (arrival.sender, arrival.index, arrival.term) == key:
            return arrival
        if chunk.offset_bytes:
            return None
        self.drop()
        origin = read_origin(chunk.meta)
        meta = SnapshotMeta(
            message.last_included_index,
            message.last_included_term,
            message.configuration,
            message.configuration_index,
            origin.time_us,
            origin.machine,
            origin.machine_version,
        )
        writer = self.context.storage.create_snapshot(meta)
        self._arrival = Arrival(sender, meta.index, meta.term, writer)
        return self._arrival

    def _stored(self, arrival: Arrival, message: ms.InstallSnapshot) -> None:
        self._forget(arrival)
        self.stored_bytes = arrival.offset_bytes
        if self.context.turns.is_open:
            self.context.turns.post(ev.Received(arrival.sender, evolve(message, done=True)))

    def _not_stored(self, arrival: Arrival, failure: Failure) -> None:
        self._forget(arrival)
        self._note_failure(failure.value, arrival.index)
        self.context.complaints.warn(
            "A snapshot from {sender} could not be stored: {reason}",
            arrival.sender,
            sender=arrival.sender,
            reason=failure.value,
        )

    def _note_failure(self, error: BaseException | None, index: int) -> None:
        # The partial file is deleted, so the log may never notice that the disk is too small.
        if isinstance(error, StorageFull):
            self.context.no_space_index = index

    def _forget(self, arrival: Arrival) -> None:
        if self._arrival is arrival:
            self._arrival = None

    def received_bytes(self, sender: str) -> int:
        """Return how many bytes of `sender`'s snapshot have arrived, for its flow control."""
        arrival = self._arrival
        return arrival.offset_bytes if arrival and arrival.sender == sender else 0

    def drop_unless_of(self, leader: str) -> None:
        """Drop a partial snapshot from a node other than `leader`, which will not be completed."""
        if self._arrival is not None and self._arrival.sender != leader:
            self.drop()

    def drop(self) -> None:
        """Drop the partial snapshot. One that is complete and being made durable is kept."""
        arrival, self._arrival = self._arrival, None
        if arrival is not None and not arrival.finished:
            arrival.writer.abort()
