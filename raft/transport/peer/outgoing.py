"""Outgoing peer connections: their handshake and their send queues.

Records that are too large for one box are split into fragments. Fragments and snapshot chunks are
bulk data, which is written one box at a time as the transport drains. All other messages overtake
it, including heartbeats. A heartbeat whose previous entry is among the records still in flight
would be rejected, and make the leader send them again. So such a heartbeat is rewritten to name the
entry before those records, which is equally valid and which the follower has.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Final

from attrs import define, evolve
from OpenSSL import SSL
from twisted.internet import tcp
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from raft.core.messages import AppendEntries, AppendEntriesResult, KeepAlive, Message
from raft.runtime.twisted_internals import can_send_buffered, is_backed_up, send_buffered
from raft.transport import wire
from raft.transport.boxes import (
    HANDSHAKE_BOX_BYTES,
    HANDSHAKE_KEYS,
    VALUE_BYTES,
    Box,
    BoxParser,
)
from raft.transport.connection import BoxConnection, Counters
from raft.transport.handshake import (
    Handshake,
    Identity,
    encode_handshake,
    read_handshake,
    rejection_reason,
)
from raft.transport.rejections import (
    PeerRefusal,
    Rejection,
    read_refusal,
    reports_outlived,
)

FRAGMENT_BYTES: Final = 256 << 10
"""The size of a fragment of large records. A heartbeat may be delayed by one fragment."""
WHOLE_BYTES: Final = (1 << 20) + (2 << 10)
"""Records up to this size are sent in one box. It is enough for a value of 1 MiB."""
BOX_OVERHEAD_BYTES: Final = 512
"""The approximate size of a box without its records, which counts towards the queue limit."""
SEND_BYTES: Final = 1 << 20
"""The most bytes that the transport writes to its socket per turn. Twisted's default is 128 KiB.

A leader with a thousand clients has long turns, and a lower limit would starve its followers.
"""


@define
class _Ordered:
    """A queued AppendEntries that later ones must not overtake. `offset` bytes have been sent."""

    message: AppendEntries
    records: bytes
    offset: int = 0


class Outgoing(BoxConnection):
    """A connection that this node dialled. After the handshake it only sends.

    Attributes:
        answer: the peer's handshake response, once both sides have accepted.
        refusal: why either side has rejected the other's handshake, or None.
        overtook: called with each heartbeat that is sent ahead of queued records or chunks.
    """

    def __init__(
        self,
        peer: str,
        identity: Callable[[], Identity],
        check_handshake: Callable[[Handshake], Rejection | None],
        opened: Callable[[], object],
        handshake_received: Callable[[], object],
        counters: Counters,
        queue_bytes: int,
        outlived: Callable[[], object],
    ) -> None:
        """Prepare to send a handshake with `identity()` once connected.

        `opened` is called when the connection is made, `handshake_received` when the handshake has
        succeeded, and `outlived` when `peer` reports that this node's data directory is stale.
        """
        super().__init__(BoxParser(HANDSHAKE_BOX_BYTES, HANDSHAKE_KEYS), counters)
        self.answer: Handshake | None = None
        self.refusal: PeerRefusal | None = None
        # `PeerNetwork` sets this, to learn of a heartbeat that has overtaken queued entries.
        self.overtook: Callable[[AppendEntries], object] = lambda _heartbeat: None
        self.speaker = peer
        self._peer = peer
        self._identity = identity
        self._check_peer = check_handshake
        self._opened = opened
        self._handshake_received = handshake_received
        self._outlived = outlived
        self._limit_bytes = queue_bytes
        self._ordered: deque[_Ordered] = deque()
        self._chunks: deque[bytes] = deque()
        self._answered_at = -math.inf
        self._is_excused = False

    def connectionMade(self) -> None:
        """Send the handshake."""
        super().connectionMade()
        self.transport.SEND_LIMIT = SEND_BYTES
        self._opened()
        self.post(encode_handshake(self._identity(), "peer", self._peer, b"1"))
        self.flush()

    def box_received(self, box: Box) -> None:
        """Handle the handshake response, which is the only box that this connection receives."""
        if self.has_handshake:
            raise wire.BadMessage("received an AMP box on a send-only connection")
        if b"_error" in box:
            if reports_outlived(box):
                self._outlived()
            self._refuse(PeerRefusal(read_refusal(box), is_by_peer=True))
            return
        if box.get(b"_answer") != b"1":
            raise wire.BadMessage("the first message was not a handshake response")
        answer = read_handshake(box)
        identity = self._identity()
        reason = rejection_reason(identity, answer, "peer", self._peer) or self._check_peer(answer)
        if reason is not None:
            self._refuse(PeerRefusal(reason, is_by_peer=False))
            return
        self.has_handshake = True
        self.answer = answer
        self._handshake_received()

    def _refuse(self, refusal: PeerRefusal) -> None:
        self.counters.refused += 1
        self.refusal = refusal
        self.abandon(refusal.text)

    def check_backlog(self, has_answered: bool, now: float, unacknowledged_seconds: float) -> None:
        """Keep a connection that takes no more bytes for now, as long as its peer answers."""
        if has_answered:
            self._answered_at = now
            self._stall.restart()
        # The kernel's time runs meanwhile, so it still notices a lost host as soon.
        is_alive = now - self._answered_at < unacknowledged_seconds / 2
        is_excused = is_alive and is_backed_up(self.transport)
        if is_excused != self._is_excused:
            self._is_excused = is_excused
            self.give_up_unacknowledged(0 if is_excused else unacknowledged_seconds)

    def send(self, message: Message, records: bytes, chunk: wire.SnapshotChunk | None) -> bool:
        """Queue `message`; return False if the handshake is not done or the queue is full."""
        if not (self.has_handshake and self.is_open):
            return False
        size_bytes = len(records) + (len(chunk.chunk) if chunk is not None else 0)
        waiting = self.queued_bytes + self._bulk_bytes
        # One message always fits into an empty queue, even a large one.
        if waiting and waiting + size_bytes + BOX_OVERHEAD_BYTES > self._limit_bytes:
            return False
        if type(message) is AppendEntries and (self._ordered or len(records) > WHOLE_BYTES):
            self._send_ordered(message, records)
        elif chunk is not None:
            box = wire.encode(message, records, chunk)
            self._chunks.append(box)
            self._bulk_bytes += len(box)
        elif type(message) is AppendEntries:
            self.post_chunks(wire.cut_append(message, records))
            if self._chunks:
                self.overtook(message)
        elif type(message) is AppendEntriesResult:
            self.post(wire.encode_append_result(message))
        elif type(message) is KeepAlive:
            self.post(self._encode_keepalive(message))
        else:
            self.post(wire.encode(message, records, chunk))
        return True

    def _encode_keepalive(self, keepalive: KeepAlive) -> bytes:
        first = self._ordered[0] if self._ordered else None
        if first is None or not first.offset:
            return wire.encode_keepalive(keepalive)
        return wire.encode_keepalive(keepalive, first.message.sequence, first.offset)

    def send_report(self, content: bytes) -> bool:
        """Queue a `Report`. If it does not fit, drop it and still return True: another follows."""
        if self.queued_bytes + len(content) < self._limit_bytes and len(content) <= VALUE_BYTES:
            self.post(wire.encode_report(content))
        return True

    def send_digest(self, digest: wire.StateDigest) -> bool:
        """Queue `digest`; return False if the queue is full."""
        if self.queued_bytes + BOX_OVERHEAD_BYTES > self._limit_bytes:
            return False
        self.post(wire.encode_digest(digest))
        return True

    def _send_ordered(self, message: AppendEntries, records: bytes) -> None:
        if self._ordered and message.term != self._ordered[0].message.term:
            # The receiver will refuse all records of the older term.
            self._bulk_bytes -= sum(len(each.records) - each.offset for each in self._ordered)
            self._ordered.clear()
        if not self._ordered and len(records) <= WHOLE_BYTES:
            self.post_chunks(wire.cut_append(message, records))
        elif records:
            self._ordered.append(_Ordered(message, records))
            self._bulk_bytes += len(records)
        else:
            self.post(wire.encode_append(self._clipped(message), b""))
            self.overtook(message)

    def _clipped(self, heartbeat: AppendEntries) -> AppendEntries:
        first = self._ordered[0].message
        if heartbeat.prev_log_index <= first.prev_log_index:
            return heartbeat
        return evolve(
            heartbeat, prev_log_index=first.prev_log_index, prev_log_term=first.prev_log_term
        )

    def _next_bulk_box(self) -> bytes:
        return self._next_fragment() if self._ordered else self._next_chunk()

    @property
    def can_flush_while_stalled(self) -> bool:
        """Whether another thread can write to this connection while the reactor is blocked.

        This says nothing about whether the socket would accept more bytes now.

        That needs an open TCP socket, either plain or with the node's own TLS.
        """
        transport = self.transport
        if not (isinstance(transport, tcp.Connection) and can_send_buffered(transport)):
            return False
        is_open = self.is_open and transport.connected and not transport.disconnecting
        return bool(is_open and (self._fast_path is not None or not transport.TLS))

    def flush_while_stalled(self) -> bool:
        """Write buffered and queued bytes from another thread; return whether all were sent.

        The reactor thread must be blocked until this returns, and must call `resume_writing` later.
        The transport's buffer and the queue may each end in the middle of a box, so nothing may
        overtake them. Bulk data is not sent.
        """
        is_drained = send_buffered(self.transport)
        while is_drained and self._queue:
            size_bytes, chunks = self._portion()
            self.queued_bytes -= size_bytes
            self.written_bytes += size_bytes
            octets = b"".join(chunks)
            try:
                octets = octets if self._fast_path is None else self._fast_path.encrypt(octets)
            except SSL.Error:
                # The reactor thread's next write will fail too, and close the connection.
                return True
            is_drained = send_buffered(self.transport, octets)
        return is_drained

    def resume_writing(self) -> None:
        """Have the reactor send whatever `flush_while_stalled` left unsent."""
        if self.is_open:
            self.transport.startWriting()
            self.flush()

    def _next_chunk(self) -> bytes:
        box = self._chunks.popleft()
        self._bulk_bytes -= len(box)
        return box

    def _next_fragment(self) -> bytes:
        first = self._ordered[0]
        rest = len(first.records) - first.offset
        if rest <= FRAGMENT_BYTES or (not first.offset and rest <= WHOLE_BYTES):
            self._ordered.popleft()
            self._bulk_bytes -= rest
            chunk = memoryview(first.records)[first.offset :]
            return wire.encode_append(first.message, chunk, first.offset)
        chunk = memoryview(first.records)[first.offset : first.offset + FRAGMENT_BYTES]
        box = wire.encode_fragment(first.message, first.offset, chunk)
        first.offset += len(chunk)
        self._bulk_bytes -= len(chunk)
        return box

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Discard all unsent messages, and fire `closed`."""
        self._ordered.clear()
        self._chunks.clear()
        self._bulk_bytes = 0
        super().connectionLost(reason)
