"""One connection that carries boxes: reading within bounds, writing once a turn.

`peers`, `clients` and `calls` share it. Time limits are counted in ticks of a sweep that the owner
runs, not by the clock: a clock that jumps cannot close anything.
"""

from __future__ import annotations

import socket
from collections import Counter, deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from attrs import define, field
from twisted.internet import interfaces, tcp
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from raft.runtime.rate_limited_log import RateLimitedLog
from raft.runtime.twisted_internals import can_bypass_tls
from raft.transport.boxes import BadBox, Box, BoxParser, Piece
from raft.transport.direct import Write, direct_write
from raft.transport.tls.fast_path import TlsFastPath
from raft.transport.tls.handshakes import HandshakeTurns
from raft.transport.tls.session import FIRST_BYTE, TlsSession
from raft.transport.wire import BadMessage

_log = Logger()

FULL_BYTES = tcp.Connection.bufferSize
"""The most bytes that a transport reads at a time by itself."""
READ_BYTES = 256 << 10
"""The most bytes that it reads at a time while reads come back full."""
WRITE_BYTES = 1 << 20
"""The most bytes that are handed to a transport at a time while more is waiting."""
JOINED_BYTES = 64 << 10
"""Up to this size a copy costs less than to hand over many pieces."""


@define(eq=False)
class Counters:
    """The events on the connections of one network or listener, since its start.

    Attributes:
        accepted: connections that were let in.
        connected: finished handshakes with dialled servers.
        refused: connections above the limit, and greetings that did not fit.
        malformed: connections closed for bytes that were no message.
        stalled: connections closed because nothing moved for too long.
        dropped: messages that were not sent.
        leader_searches: requests for the leader from clients that wait for nothing else here.
        errors: questions that were answered with an error, by its code.
        log: for complaints about connections: a stranger must not fill a disk with it.
    """

    accepted: int = 0
    connected: int = 0
    refused: int = 0
    malformed: int = 0
    stalled: int = 0
    dropped: int = 0
    leader_searches: int = 0
    errors: Counter[str] = field(factory=Counter)
    log: RateLimitedLog = field(factory=lambda: RateLimitedLog(_log))


@implementer(interfaces.IPushProducer, interfaces.IHandshakeListener)
class BoxConnection(Protocol):
    """A connection that parses boxes and writes queued bytes when the transport takes them.

    Subclasses take boxes in `box_received`. As the transport's producer it knows
    whether the other side still reads: `is_paused`, and the queue grows instead of the
    transport's buffer.

    Attributes:
        is_open: from the connect until the connection is lost or given up.
        has_handshake: whether the handshake is done.
        is_paused: whether the transport takes no more for the moment.
        queued_bytes: the bytes that wait to be written.
        written_bytes: the bytes that were handed to the transport from the queue, in all.
        closed: fires with a text once the connection is lost.
    """

    transport: Any
    _write: Write
    speaker = ""
    """The id of the member at the other end, if known."""
    sweep: Sweep | None = None
    """Counts its time limits, and sleeps while no connection is near one."""
    tls: TlsSession | None = None
    """Its TLS. Set before the connect, it makes this side begin a handshake."""
    _fast_path: TlsFastPath | None = None
    is_plaintext = False
    """Whether the other side speaks plaintext over TCP to a port that has TLS."""
    is_proven = False
    """Whether the other side's certificate has verified."""

    def __init__(self, parser: BoxParser, counters: Counters) -> None:
        """Wait for a transport."""
        self.parser = parser
        self.counters = counters
        self.is_open = False
        self.has_handshake = False
        self.is_paused = False
        self.queued_bytes = 0
        self.written_bytes = 0
        self.closed: Deferred[str] = Deferred()
        self._queue: deque[Piece] = deque()
        self._ending = ""
        self._reads_much = False
        self._ticks_silent = self._ticks_unfinished = self._ticks_paused = 0
        self._finished_at_tick = 0

    # -- For subclasses --------------------------------------------------------------------

    def box_received(self, box: Box) -> None:
        """Take one box; raise `BadMessage` to close the connection as malformed."""
        raise NotImplementedError

    def drained(self) -> None:
        """Write more, if there is: the transport takes bytes again and the queue is empty."""

    def channel_known(self) -> None:
        """Look at `tls` and `is_plaintext`, before the first bytes are parsed."""

    # -- TLS -------------------------------------------------------------------------------

    def expect_tls(self, make_session: Callable[[], TlsSession], turns: HandshakeTurns) -> None:
        """Let the first byte tell whether the other side speaks TLS; later reads pay nothing."""
        self.dataReceived = partial(self._first_bytes, make_session, turns)  # type: ignore[method-assign]

    def _first_bytes(
        self, make_session: Callable[[], TlsSession], turns: HandshakeTurns, octets: bytes
    ) -> None:
        del self.dataReceived
        is_network = not interfaces.IUNIXTransport.providedBy(self.transport)
        if is_network and octets.startswith(FIRST_BYTE):
            self.tls = make_session()
            self.tls.accept(self.transport, turns, octets)
            return
        self.is_plaintext = is_network
        self.channel_known()
        self.dataReceived(octets)

    def handshakeCompleted(self) -> None:
        """Write what has waited for the handshake. An endpoint's own TLS calls this too."""
        if self.tls is not None:
            self.tls.completed()
            self.is_proven = self.tls.certificate is not None
            if can_bypass_tls(self.transport):
                self._fast_path = TlsFastPath(self.transport, self)
                self._write = self._fast_path.write_chunks
            self.channel_known()
            self.resumeProducing()

    def _tls_lost(self, session: TlsSession, reason: Failure) -> None:
        cause = session.lost(reason, by_this_side=bool(self._ending))
        if cause and not self._ending:
            self._ending = cause
            # The side that dialled tells its caller.
            if session.is_accepted:
                self.counters.refused += 1
                line = "No TLS with {peer}: {reason}"
                self.counters.log.warn(line, peer=self.peer_text(), reason=cause)

    # -- Reading ---------------------------------------------------------------------------

    def connectionMade(self) -> None:
        """Set the socket up; write the queue."""
        self.is_open = True
        self._write = direct_write(self.transport)
        if interfaces.ITCPTransport.providedBy(self.transport):
            self.transport.setTcpNoDelay(True)
            self.transport.setTcpKeepAlive(True)
        self.transport.registerProducer(self, True)
        if self.tls is not None:
            # Nothing leaves before the other side has proved its name.
            self.is_paused = True
            self.transport.startTLS(self.tls)

    def give_up_unacknowledged(self, seconds: float) -> None:
        """Let the kernel close a TCP connection after `seconds` without an acknowledgement.

        This finds a peer that lost its power: otherwise only the end of the retransmissions
        tells, many minutes later. Does nothing if the system has no such option.
        """
        handle = getattr(self.transport, "getHandle", None)
        option = getattr(socket, "TCP_USER_TIMEOUT", None)
        if option is None or handle is None:
            return
        try:
            # Under TLS the handle is OpenSSL's connection.
            found = handle() if self.tls is None else self.transport.socket
            found.setsockopt(socket.IPPROTO_TCP, option, int(seconds * 1000))
        except (OSError, AttributeError):
            # A Unix socket, or TLS over something else: the stall limit remains.
            return

    def dataReceived(self, data: bytes) -> None:
        """Parse `data`, and close the connection if that fails."""
        if (len(data) >= FULL_BYTES) is not self._reads_much:
            self._change_reading()
        try:
            self.parser.feed(data, self.box_received)
            if self.sweep is not None and self.parser.unfinished:
                self.sweep.wake()
        except (BadBox, BadMessage) as error:
            self.counters.malformed += 1
            is_tls = not self.parser.finished and data.startswith(FIRST_BYTE + b"\3")
            self.abandon(
                "it speaks TLS; [tls] is missing here" if is_tls else f"malformed: {error}"
            )

    def _change_reading(self) -> None:
        """Read more at a time, or no more than usual: a large box should take few turns."""
        self._reads_much = not self._reads_much
        if isinstance(self.transport, tcp.Connection):
            self.transport.bufferSize = READ_BYTES if self._reads_much else FULL_BYTES

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Fire `closed`."""
        self.is_open = False
        self.parser.stop()
        self._queue.clear()
        self.queued_bytes = 0
        if self.tls is not None:
            self._tls_lost(self.tls, reason)
        self.closed.callback(self._ending or reason.getErrorMessage())

    # -- Writing ---------------------------------------------------------------------------

    def post(self, box_bytes: bytes) -> None:
        """Queue `box_bytes` for the next `flush`."""
        self._queue.append(box_bytes)
        self.queued_bytes += len(box_bytes)

    def post_chunks(self, chunks: list[Piece]) -> None:
        """Queue a box in pieces, as `cut_box` makes them."""
        self._queue += chunks
        self.queued_bytes += sum(map(len, chunks))

    def flush(self) -> None:
        """Write the queue while the transport takes it: all of a turn in one write."""
        queue = self._queue
        while queue and not self.is_paused and self.is_open:
            size_bytes = self.queued_bytes
            if size_bytes <= JOINED_BYTES:
                chunks: list[Piece] = [b"".join(queue)]
                queue.clear()
            else:
                size_bytes, chunks = self._portion()
            self.queued_bytes -= size_bytes
            self.written_bytes += size_bytes
            self._write(chunks)

    def _portion(self) -> tuple[int, list[Piece]]:
        chunks: list[Piece] = []
        size_bytes = 0
        while self._queue and size_bytes < WRITE_BYTES:
            size_bytes += len(self._queue[0])
            chunks.append(self._queue.popleft())
        return size_bytes, chunks

    def pauseProducing(self) -> None:
        """Write no more: the other side reads slowly, or not at all."""
        self.is_paused = True
        if self.sweep is not None:
            self.sweep.wake()

    def resumeProducing(self) -> None:
        """Write again: the transport's buffer is empty."""
        self.is_paused = False
        self._ticks_paused = 0
        self.flush()
        if not self.is_paused and self.is_open:
            self.drained()

    def stopProducing(self) -> None:
        """Do nothing: the connection is gone, and `connectionLost` follows."""
        self.is_paused = True

    # -- Ending ----------------------------------------------------------------------------

    def abandon(self, reason: str) -> None:
        """Close at once, for `reason`, with one line in the log."""
        if not self._ending:
            self._ending = reason
            self.counters.log.warn(
                "Closed the connection with {peer}: {reason}",
                self.speaker,
                peer=self.peer_text(),
                reason=reason,
            )
        self._abort()

    def _abort(self) -> None:
        self.is_open = False
        self.parser.stop()
        if self.transport is not None:
            self.transport.abortConnection()

    def finish(self, reason: str) -> None:
        """Write the queue, then close; this is logged as debug only."""
        self._ending = self._ending or reason
        self.flush()
        self.parser.stop()
        if self.transport is None or not self.is_open:
            return
        self.transport.unregisterProducer()
        self.transport.loseConnection()
        if self.tls is not None and self.tls.is_done:
            # TLS has said goodbye, and would wait for the other side's without a limit.
            self.transport.protocol.transport.loseConnection()

    def peer_text(self) -> str:
        """Return the other side's address, for the log."""
        address: Any = self.transport.getPeer() if self.transport is not None else None
        host = getattr(address, "host", None)
        return f"{host}:{address.port}" if host is not None else str(address)

    # -- Time ------------------------------------------------------------------------------

    @property
    def needs_ticks(self) -> bool:
        """Whether one of the limits of `tick` runs."""
        return not self.has_handshake or self.is_paused or self.parser.unfinished

    def tick(self, handshake_ticks: int, box_ticks: int, stall_ticks: int) -> None:
        """Count one tick of the sweep; give up if one of the three limits is passed.

        Args:
            handshake_ticks: the most ticks of a connection without its handshake.
            box_ticks: the most ticks of an unfinished box.
            stall_ticks: the most ticks in which the other side reads nothing while bytes wait.
        """
        if not self.is_open:
            return
        self._ticks_silent += 1
        parser = self.parser
        unfinished = parser.unfinished and parser.finished == self._finished_at_tick
        self._finished_at_tick = parser.finished
        self._ticks_unfinished = self._ticks_unfinished + 1 if unfinished else 0
        self._ticks_paused = self._ticks_paused + 1 if self.is_paused else 0
        if not self.has_handshake and self._ticks_silent > handshake_ticks:
            self._stalled("the handshake took too long")
        elif self._ticks_unfinished > box_ticks:
            self._stalled("a message took too long to arrive")
        elif self._ticks_paused > stall_ticks:
            self._stalled("it does not read what is sent to it")

    def _stalled(self, reason: str) -> None:
        self.counters.stalled += 1
        self.abandon(reason)


class Sweep:
    """Runs `tick` over connections, about `seconds` apart, while one of them needs it."""

    def __init__(self, reactor: Any, seconds: float, tick: Callable[[], bool]) -> None:
        """Call `tick` again and again after `wake`, until it returns False."""
        self._reactor = reactor
        self._seconds = seconds
        self._tick = tick
        self._call: Any = None
        self._is_stopped = False

    def wake(self) -> None:
        """Begin, if it does not run yet."""
        if self._call is None and not self._is_stopped:
            self._call = self._reactor.callLater(self._seconds, self._run)

    def _run(self) -> None:
        self._call = None
        if self._tick():
            self.wake()

    def stop(self) -> None:
        """Run no more."""
        self._is_stopped = True
        if self._call is not None:
            self._call.cancel()
            self._call = None


def finish_all(
    reactor: Any, connections: Iterable[BoxConnection], reason: str, seconds: float = 1.0
) -> Deferred[None]:
    """Close connections once their queues are written; abort those that take too long.

    Fires when all of them are lost.
    """
    open_ones = [connection for connection in connections if not connection.closed.called]
    if not open_ones:
        done: Deferred[None] = Deferred()
        done.callback(None)
        return done
    waits: list[Deferred[str]] = []
    for connection in open_ones:
        wait: Deferred[str] = Deferred()
        connection.closed.addCallback(_pass_on, wait)
        waits.append(wait)
        connection.finish(reason)

    def abort() -> None:
        for connection in open_ones:
            if not connection.closed.called:
                connection._abort()

    call = reactor.callLater(seconds, abort)

    def all_closed(_: object) -> None:
        if call.active():
            call.cancel()

    return DeferredList(waits).addCallback(all_closed)


def _pass_on(text: str, wait: Deferred[str]) -> str:
    wait.callback(text)
    return text
