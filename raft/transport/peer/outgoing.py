"""Outgoing peer connections, and the messages that wait for them.

Records too large for one box are cut into fragments. They and the chunks of snapshots are
the bulk, written piece by piece as the transport drains: everything else overtakes it,
heartbeats too. A heartbeat that builds on the records still under way would be refused, and make
the leader start again. So it is sent with the entry before those records instead, which is as true
and which the follower has.
"""

from __future__ import annotations

import math
import random
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from attrs import define, evolve
from OpenSSL import SSL
from twisted.internet import defer, error, tcp
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory, connectionDone
from twisted.python.failure import Failure

from raft.core.messages import AppendEntries, AppendEntriesResult, KeepAlive, Message
from raft.errors import BadConfiguration, cause_of
from raft.runtime.rate_limited_log import RateLimitedLog
from raft.runtime.twisted_internals import can_send_buffered, send_buffered
from raft.transport import wire
from raft.transport.arguments import error_from_description
from raft.transport.boxes import (
    HANDSHAKE_BOX_BYTES,
    HANDSHAKE_KEYS,
    VALUE_BYTES,
    Box,
    BoxParser,
)
from raft.transport.connection import BoxConnection, Counters
from raft.transport.endpoints import client_endpoint, parse_dial, quoted
from raft.transport.handshake import (
    Handshake,
    Identity,
    encode_handshake,
    read_handshake,
    rejection_reason,
    tells_outlived,
)
from raft.transport.tls.node_side import NodeTls

FRAGMENT_BYTES: Final = 256 << 10
"""The size of a fragment of large records: a heartbeat may have to wait for one."""
WHOLE_BYTES: Final = (1 << 20) + (2 << 10)
"""Records up to this size travel in one box: those of a value of 1 MiB do."""
BOX_OVERHEAD_BYTES: Final = 512
"""The approximate size of a box without its records, for the bound of the queue."""
SEND_BYTES: Final = 1 << 20
"""The most bytes that the transport gives to its socket in a turn; by itself it is 128 KiB.

A leader that reads a thousand clients takes long turns: with less, its followers would starve.
"""


@define
class _Ordered:
    """A message whose records must arrive before later ones; sent up to `offset`."""

    message: AppendEntries
    records: bytes
    offset: int = 0


class Outgoing(BoxConnection):
    """A dialled connection: greets, then only sends.

    Attributes:
        answer: the other side's greeting, once it has accepted ours.
        is_refused: whether either side has refused the other's greeting.
    """

    def __init__(
        self,
        peer: str,
        identity: Callable[[], Identity],
        check_handshake: Callable[[Handshake], str | None],
        opened: Callable[[], object],
        handshake_received: Callable[[], object],
        counters: Counters,
        queue_bytes: int,
        outlived: Callable[[], object] = lambda: None,
    ) -> None:
        """Greet as `identity()` once connected.

        `opened` is called when the connection stands, `handshake_received` when `peer` has accepted the
        greeting, `outlived` when it says that its cluster lives without this server.
        """
        super().__init__(BoxParser(HANDSHAKE_BOX_BYTES, HANDSHAKE_KEYS), counters)
        self.answer: Handshake | None = None
        self.is_refused = False
        self.speaker = self._peer = peer
        self._identity = identity
        self._judge = check_handshake
        self._opened = opened
        self._handshake_received = handshake_received
        self._outlived = outlived
        self._limit_bytes = queue_bytes
        self._ordered: deque[_Ordered] = deque()
        self._chunks: deque[bytes] = deque()
        self._bulk_bytes = 0

    def connectionMade(self) -> None:
        """Greet the peer."""
        super().connectionMade()
        self.transport.SEND_LIMIT = SEND_BYTES
        self._opened()
        self.post(encode_handshake(self._identity(), "peer", self._peer, b"1"))
        self.flush()

    def box_received(self, box: Box) -> None:
        """Take the answer to the greeting; no other box comes this way."""
        if self.has_handshake:
            raise wire.BadMessage("a box on a connection that only sends")
        if b"_error" in box:
            if tells_outlived(box):
                self._outlived()
            error = error_from_description("ERROR", box.get(b"_error_description", b""))
            said = "".join(each if each.isprintable() else "?" for each in cause_of(error)[:500])
            self._refuse(f"refused by the other side: {said}")
            return
        if box.get(b"_answer") != b"1":
            raise wire.BadMessage("something else than the answer to the greeting")
        answer = read_handshake(box)
        identity = self._identity()
        reason = rejection_reason(identity, answer, "peer", self._peer) or self._judge(answer)
        if reason is not None:
            self._refuse(f"refused: {reason}")
            return
        self.has_handshake = True
        self.answer = answer
        self._handshake_received()

    def _refuse(self, reason: str) -> None:
        self.counters.refused += 1
        self.is_refused = True
        self.abandon(reason)

    def send(self, message: Message, records: bytes, chunk: wire.SnapshotChunk | None) -> bool:
        """Queue `message`; return False before the greeting, or if the queue is at its bound."""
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
        """Queue a `Report`. One without room is dropped and counts as sent: another follows."""
        if self.queued_bytes + len(content) < self._limit_bytes and len(content) <= VALUE_BYTES:
            self.post(wire.encode_report(content))
        return True

    def send_digest(self, digest: wire.StateDigest) -> bool:
        """Queue `digest`; return False if the bound of the queue is passed."""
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

    def _clipped(self, heartbeat: AppendEntries) -> AppendEntries:
        first = self._ordered[0].message
        if heartbeat.prev_log_index <= first.prev_log_index:
            return heartbeat
        return evolve(
            heartbeat, prev_log_index=first.prev_log_index, prev_log_term=first.prev_log_term
        )

    def flush(self) -> None:
        """Write the queue, then the bulk, piece by piece, while the transport takes it."""
        super().flush()
        while (self._ordered or self._chunks) and not self.is_paused and self.is_open:
            self.transport.write(self._next_fragment() if self._ordered else self._next_chunk())

    @property
    def can_flush_while_stalled(self) -> bool:
        """Whether it is a socket of the reactor's, with no TLS or with the node's own."""
        transport = self.transport
        if not (isinstance(transport, tcp.Connection) and can_send_buffered(transport)):
            return False
        is_open = self.is_open and transport.connected and not transport.disconnecting
        return bool(is_open and (self._fast_path is not None or not transport.TLS))

    def flush_while_stalled(self) -> bool:
        """Write the transport's buffer and the queue from another thread; tell if all has left.

        The reactor's thread must be blocked until this returns, and must call `resume_writing`
        later. Both may end in the middle of a box, so nothing can overtake them. The bulk waits.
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
                # The next write of the reactor's thread fails too, and ends the connection.
                return True
            is_drained = send_buffered(self.transport, octets)
        return is_drained

    def resume_writing(self) -> None:
        """Let the reactor send what `flush_while_stalled` has left."""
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
        """Forget all waiting messages."""
        self._ordered.clear()
        self._chunks.clear()
        self._bulk_bytes = 0
        super().connectionLost(reason)


PROBES: Final = 3
"""How many dials follow a lost connection without a backoff, to find out whether the peer is down.

One is not enough: a dying process may close its connections before its listening socket.
"""
PROBE_INTERVAL_SECONDS: Final = 0.5
"""A peer that closes each connection after its handshake is probed only this often."""


@define
class RedialBackoff:
    """The pauses before the next dial: growing, jittered, capped; in seconds."""

    rng: random.Random
    first_seconds: float = 0.05
    most_seconds: float = 1.0
    failures: int = 0

    def next(self) -> float:
        """Return the next pause and count a failure."""
        wait = min(self.most_seconds, self.first_seconds * 1.7 ** min(self.failures, 16))
        self.failures += 1
        return wait * self.rng.uniform(0.5, 1.0)


class PeerLink:
    """Keeps one peer dialled at one address, until it is stopped.

    Attributes:
        refusal: why either side refused the last connection, or empty.
        is_port_closed: whether the peer's host has refused the last dial.
        refused: is called when that becomes true.
    """

    def __init__(
        self,
        reactor: Any,
        peer: str,
        address: str,
        open_connection: Callable[[PeerLink], Outgoing],
        connect_seconds: float,
        pauses: RedialBackoff,
        log: RateLimitedLog,
        tls: NodeTls | None = None,
    ) -> None:
        """Dial nothing before `start`; `open_connection` makes the protocol of each dial."""
        self.peer = peer
        self.address = address
        self.connection: Outgoing | None = None
        self._reactor = reactor
        self._open_connection = open_connection
        self._connect_seconds = connect_seconds
        self._pauses = pauses
        self._log = log
        self._tls = tls
        self._was_hung_up = False
        self._attempt: Deferred[Any] | None = None
        self._retry: Any = None
        self._stopped = False
        self._told = self.refusal = ""
        self.is_port_closed = False
        self.refused: Callable[[], object] = bool
        self._reached = address
        """The address of the last connection, with the host's name resolved."""
        self._probes_left = 0
        self._probed_at = -math.inf

    @property
    def ready(self) -> Outgoing | None:
        """The connection, if messages can be sent over it."""
        connection = self.connection
        if connection is not None and connection.has_handshake and connection.is_open:
            return connection
        return None

    def start(self) -> None:
        """Dial; names are resolved each time."""
        self._retry = None
        if self._stopped:
            return
        connection = self._open_connection(self)
        connection.closed.addCallback(self._lost, connection)
        try:
            address = self._reached if self._probes_left else self.address
            endpoint = client_endpoint(self._reactor, address, self._connect_seconds)
            self._secure(connection)
        except BadConfiguration as wrong:
            self._later(str(wrong))
            return
        factory = Factory.forProtocol(lambda: connection)
        factory.noisy = False
        self.connection = connection
        attempt = self._attempt = endpoint.connect(factory)
        # The endpoint's own time limit does not cover the resolution of the name.
        attempt.addTimeout(self._connect_seconds, self._reactor)
        attempt.addCallbacks(self._connected, self._failed)

    def _secure(self, connection: Outgoing) -> None:
        """Dial with TLS; on the way to it, try plaintext once after the peer has hung up."""
        was_hung_up, self._was_hung_up = self._was_hung_up, False
        tls, address = self._tls, parse_dial(self.address)
        if tls is None or address.kind == "unix" or (was_hung_up and tls.allow_plaintext):
            return
        if address.kind not in ("tcp", "tcp6"):
            raise BadConfiguration("with [tls], an address is HOST:PORT or unix:PATH")
        connection.tls = tls.session_to(address.host, self.peer)

    def handshake_received(self) -> None:
        """Note that the handshake is done: the next failure counts as the first."""
        self._pauses.failures = self._probes_left = 0
        self._told = self.refusal = ""

    def hurry(self) -> None:
        """Dial at once, if the next dial waits: the peer is known to be up."""
        if self._retry is not None:
            self._retry.cancel()
            self.start()

    def _connected(self, connection: Outgoing) -> None:
        self._attempt, self.is_port_closed = None, False
        peer = connection.transport.getPeer() if connection.transport is not None else None
        if isinstance(peer, IPv4Address | IPv6Address) and parse_dial(self.address).kind == "tcp":
            self._reached = f"tcp:host={quoted(peer.host)}:port={peer.port}"

    def _failed(self, failure: Failure) -> None:
        self._attempt = self.connection = None
        self.refusal = ""
        if not self._stopped:
            failure.trap(Exception)
            was_closed = self.is_port_closed
            self.is_port_closed = bool(failure.check(error.ConnectionRefusedError))
            self._probes_left = 0
            if self.is_port_closed and not was_closed:
                self.refused()
            if failure.check(defer.TimeoutError, defer.CancelledError):
                self._later(f"no connection within {self._connect_seconds} s")
            else:
                self._later(failure.getErrorMessage())

    def _lost(self, text: str, connection: Outgoing) -> str:
        if self.connection is connection:
            self.connection = None
            self._was_hung_up = connection.tls is not None and connection.tls.was_hung_up
            is_refused = connection.is_refused or (connection.tls and connection.tls.refusal)
            self.refusal = text if is_refused else ""
            now = self._reactor.seconds()
            if connection.has_handshake and now - self._probed_at >= PROBE_INTERVAL_SECONDS:
                self._probes_left, self._probed_at = PROBES, now
            elif self._probes_left:
                self._probes_left = 0 if is_refused else self._probes_left - 1
            self._later(text)
        return text

    def _later(self, reason: str) -> None:
        if self._stopped:
            return
        wait = (PROBES - self._probes_left) * 0.002 if self._probes_left else self._pauses.next()
        # The same trouble again and again is one line, not one for each attempt.
        if reason != self._told:
            self._told = reason
            self._log.tell(
                "No connection to server {peer} at {address} ({reason}); trying again",
                self.peer,
                peer=self.peer,
                address=self.address,
                reason=reason,
            )
        self._retry = self._reactor.callLater(wait, self.start)

    def stop(self) -> None:
        """Dial no more; the caller closes the connection."""
        self._stopped = True
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
        if self._attempt is not None:
            self._attempt.cancel()
