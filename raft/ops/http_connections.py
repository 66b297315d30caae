"""The HTTP server's connections, which have the same limits as those of the client port.

Parsing and responding share a time budget in each turn of the reactor. A request is not served
while earlier responses on its connection are unread. Progress renews the deadline of a transfer.
"""

from __future__ import annotations

import resource
from collections.abc import Callable
from itertools import islice
from typing import Any, Final, TypeVar

from attrs import frozen
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IAddress, IPushProducer
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure
from zope.interface import implementer

from raft.codec.scanning import Steps
from raft.runtime.twisted_internals import unsent_bytes
from raft.transport.progress import StallCounter
from raft.transport.server.answer_budget import PATIENT_TICKS
from raft.transport.server.listener import OTHER_FILES, ClientLimits, most_connections
from raft.transport.server.turns import READ_SECONDS, ReadingTurns

_log = Logger()

T = TypeVar("T")

LIMITS: Final = ClientLimits()
SLICE_BYTES: Final = 16 << 10
"""The bytes that are parsed between two checks of the time budget."""

LEAST_API_CONNECTIONS: Final = 320
"""The lowest connection limit. It fits into `OTHER_FILES`, and exceeds the API's request limit."""

TICK_SECONDS: Final = 1.0
"""The interval at which a transfer is checked for progress."""

RETRY_SECONDS: Final = 0.05
"""How long to stop accepting while all connections are in use."""


def most_api_connections(reactor: Any) -> int:
    """Return the client port's connection limit, or less if the process lacks file descriptors."""
    wanted = LIMITS.connections
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    spare = most_connections(reactor, 2 * wanted)
    if files != resource.RLIM_INFINITY:
        spare = min(spare, files - OTHER_FILES)
    return max(spare - wanted, LEAST_API_CONNECTIONS)


@frozen
class _Waiter:
    turn: Deferred[None]

    def catch_up(self) -> None:
        self.turn.callback(None)


async def in_turns(turns: ReadingTurns, steps: Steps[T]) -> T:
    """Run each of `steps` when the time budget `turns` allows it, and return their result."""
    while True:
        if not turns.has_time():
            turns.wait(waiter := _Waiter(Deferred()))
            await waiter.turn
        try:
            next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result


@implementer(IPushProducer)
@frozen
class _Backpressure:
    """Passes a transport's signals on to the HTTP channel, and reports them to its connection."""

    channel: Any
    report: Callable[[bool], None]

    def pauseProducing(self) -> None:
        self.report(True)
        self.channel.pauseProducing()

    def resumeProducing(self) -> None:
        self.channel.resumeProducing()
        self.report(False)

    def stopProducing(self) -> None:
        self.channel.stopProducing()


class HttpConnection(ProtocolWrapper):
    """A wrapper between a socket and Twisted's HTTP channel, which serves one request at a time.

    Attributes:
        is_serving: whether a request is being answered.
        is_finishing: whether the connection is to be closed after the current response.
        opened_at: when the connection was accepted, by the reactor's clock.
    """

    transport: Any
    factory: HttpConnections

    def __init__(self, factory: Any, wrapped: Any) -> None:
        super().__init__(factory, wrapped)
        self.is_serving = self.is_finishing = False
        self.opened_at: float = factory.reactor.seconds()
        self._unparsed = bytearray()
        self._process: Callable[[], object] | None = None
        self._deadline: Any = None
        self._stall = StallCounter()
        self._tick_call: Any = None
        self._is_blocked: Callable[[], bool] = bool
        self._is_reading = True
        self._was_used = False
        self._is_paused = self._has_unread_answers = self._is_lost = False
        self._sent: list[Deferred[None]] = []
        self._is_scheduled = False
        """Whether `catch_up` is running, or is waiting for its turn."""

    @property
    def is_between_requests(self) -> bool:
        """Whether the client has had a request answered, and has not begun another."""
        is_busy = self.is_serving or self._has_unread_answers or self._deadline is not None
        return self._was_used and not is_busy

    def dataReceived(self, data: bytes) -> None:
        """Parse while this turn's time budget lasts, and buffer the rest for a later turn."""
        self._unparsed += data
        self._proceed()

    def serve(self, process: Callable[[], object]) -> None:
        """Call `process` for a complete request.

        That waits until this turn has time left and the client has read earlier responses.
        """
        self._process = process
        self._proceed()

    def _proceed(self) -> None:
        if not self._is_scheduled:
            self.catch_up()

    def catch_up(self) -> None:
        """Serve requests and parse buffered bytes until this turn's time budget is used up."""
        self._is_scheduled, turns = True, self.factory.turns
        try:
            while (step := self._next_step()) is not None and turns.has_time():
                step()
        except Exception:
            # The reactor closes a connection after an exception in `dataReceived`, but not after
            # one in a later turn.
            _log.failure("An HTTP connection has failed")
            self.abort()
            return
        if step is None:
            self._is_scheduled = False
        else:
            turns.wait(self)
        self._regulate()

    def _next_step(self) -> Callable[[], None] | None:
        if self._is_lost or self.disconnecting or self.is_finishing:
            return None
        if self._process is not None:
            return None if self._has_unread_answers else self._begin
        return self._parse if self._unparsed and not self._is_paused else None

    def _parse(self) -> None:
        data = bytes(self._unparsed[:SLICE_BYTES])
        del self._unparsed[:SLICE_BYTES]
        if self.is_between_requests:
            # Otherwise a request that is arriving could be evicted before idle connections.
            self.factory.used(self)
        if not self.is_serving:
            self._start_deadline()
            self._stall.received_bytes += len(data)
        self.wrappedProtocol.dataReceived(data)

    def _begin(self) -> None:
        process, self._process = self._process, None
        self._end_deadline()
        self.factory.used(self)
        self.is_serving = self._was_used = True
        if process is not None:
            process()

    def _regulate(self) -> None:
        if self._is_lost:
            return
        if self._process is not None:
            self._start_deadline()
        reads = not (self._unparsed or self._is_paused)
        if reads != self._is_reading and not self.disconnecting:
            self._is_reading = reads
            (self.transport.resumeProducing if reads else self.transport.pauseProducing)()

    def pauseProducing(self) -> None:
        """Stop passing bytes to the HTTP channel."""
        self._is_paused = True
        self._regulate()

    def resumeProducing(self) -> None:
        """Resume passing bytes in a later turn, as the channel calls this before it is ready."""
        self._is_paused = False
        if self._unparsed and not self._is_scheduled:
            self._is_scheduled = True
            self.factory.turns.wait(self)
        self._regulate()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Register the channel, so that both it and this connection see the backpressure."""
        self.transport.registerProducer(_Backpressure(producer, self._set_unread), streaming)

    def _set_unread(self, has_unread_answers: bool) -> None:
        had_unread_answers, self._has_unread_answers = self._has_unread_answers, has_unread_answers
        if not has_unread_answers:
            self._report_sent()
            self._proceed()
        elif not had_unread_answers:
            self._stop_ticks()
            self._stall.restart()
            self._tick()

    def _tick(self) -> None:
        """Renew the timeouts after progress, and abort a stalled transfer that blocks others."""
        self._tick_call = None
        if self._is_lost or not (self._deadline or self._has_unread_answers):
            return
        self._start_ticks()
        if self._stall.tick(unsent_bytes(self.transport)):
            channel: Any = self.wrappedProtocol
            channel.resetTimeout()
            self.factory.used(self)
            if self._deadline is not None:
                self._deadline.reset(LIMITS.stall_seconds)
        elif self._sent and self._stall.ticks > PATIENT_TICKS and self._is_blocked():
            self.abort()

    def _start_ticks(self) -> None:
        if self._tick_call is None:
            self._tick_call = self.factory.reactor.callLater(TICK_SECONDS, self._tick)

    def _stop_ticks(self) -> None:
        if self._tick_call is not None:
            self._tick_call.cancel()
            self._tick_call = None

    def fire_when_sent(self, sent: Deferred[None], is_blocked: Callable[[], bool]) -> None:
        """Fire `sent` once the client has taken most of what was written, or is gone.

        A client that takes nothing is disconnected if `is_blocked` says that other answers wait.
        """
        self._sent.append(sent)
        self._is_blocked = is_blocked
        if self._is_lost or not self._has_unread_answers:
            self._report_sent()

    def _report_sent(self) -> None:
        while self._sent:
            self._sent.pop().callback(None)

    def loseConnection(self) -> None:
        """Close once the client has read everything, or at the deadline."""
        self._start_deadline()
        if not self._is_reading:
            # TLS waits for the other side's close_notify.
            self._is_reading = True
            self.transport.resumeProducing()
        super().loseConnection()  # type: ignore[no-untyped-call]

    def finish(self) -> None:
        """Serve no further request, and close once the current response has been sent."""
        self.is_finishing = True
        if not (self.is_serving or self._is_lost or self.disconnecting):
            self._close()

    def _close(self) -> None:
        channel: Any = self.wrappedProtocol
        channel.loseConnection()

    def abort(self) -> None:
        """Close at once."""
        self._forget()
        self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Discard the requests that have not been served."""
        self._forget()
        super().connectionLost(reason)  # type: ignore[no-untyped-call]
        self.factory.lost()

    def _forget(self) -> None:
        self._is_lost, self._process = True, None
        self._report_sent()
        self._end_deadline()
        self._stop_ticks()
        self.factory.forget(self)

    def _start_deadline(self) -> None:
        if self._deadline is None and not self._is_lost:
            self._deadline = self.factory.reactor.callLater(LIMITS.stall_seconds, self.abort)
            self._start_ticks()

    def _end_deadline(self) -> None:
        deadline, self._deadline = self._deadline, None
        if deadline is not None and deadline.active():
            deadline.cancel()


# Twisted 24.11 takes no type argument here.
class HttpConnections(WrappingFactory):
    """Accepts connections, and limits their number.

    Attributes:
        turns: the time budget of all connections. The client port has its own.
        port: the listening port, once there is one.
    """

    noisy = False
    protocol: Any = HttpConnection

    def __init__(
        self, site: Any, reactor: Any, most: Callable[[], int], grace_seconds: float
    ) -> None:
        """Allow `most()` connections, and evict none that is younger than `grace_seconds`."""
        super().__init__(site)  # type: ignore[no-untyped-call]
        self.reactor = reactor
        self.turns = ReadingTurns(reactor, READ_SECONDS / 2)
        self.port: Any = None
        self._most, self._grace_seconds = most, grace_seconds
        self._open: dict[HttpConnection, None] = {}
        """The open connections, least recently used first."""
        self._retry: Any = None
        self._emptied: Deferred[None] | None = None

    def logPrefix(self) -> str:
        """Return the name under which Twisted logs the port."""
        return "HTTP server"

    def buildProtocol(self, addr: IAddress | None) -> HttpConnection:
        """Accept a connection. If no idle one can be evicted, further ones wait in the backlog."""
        if not self._evict_idle(1) and self._retry is None and self.port is not None:
            self.port.stopReading()
            self._retry = self.reactor.callLater(RETRY_SECONDS, self._accept_again)
        connection: HttpConnection = self.protocol(self, self.wrappedFactory.buildProtocol(addr))
        self._open[connection] = None
        return connection

    def _evict_idle(self, count: int) -> bool:
        """Close the least recently used idle connections; return whether `count` more now fit."""
        born_by = self.reactor.seconds() - self._grace_seconds
        unused = (each for each in self._open if not each.is_serving and each.opened_at <= born_by)
        surplus = max(0, len(self._open) + count - self._most())
        closed = list(islice(unused, surplus))
        for connection in closed:
            connection.abort()
        return len(closed) == surplus

    def _accept_again(self) -> None:
        if self._evict_idle(1):
            self._retry = None
            self.port.startReading()
        else:
            self._retry = self.reactor.callLater(RETRY_SECONDS, self._accept_again)

    def used(self, connection: HttpConnection) -> None:
        """Mark `connection` as the most recently used, so that it is evicted last."""
        self._open[connection] = self._open.pop(connection)

    def forget(self, connection: HttpConnection) -> None:
        """Stop counting `connection` towards the limit."""
        self._open.pop(connection, None)

    def lost(self) -> None:
        """Let `finish` end if the last connection is gone."""
        if self._emptied is not None and not (self.protocols or self._emptied.called):
            self._emptied.callback(None)

    def finish(self, seconds: float) -> Deferred[None]:
        """Close each connection after its current response, or abort it after `seconds`."""
        if self._retry is not None:
            self._retry.cancel()
        self.port = self._retry = None
        if not (seconds and self.protocols):
            self._abort()
            return succeed(None)
        emptied = self._emptied = Deferred()
        emptied.addTimeout(seconds, self.reactor).addBoth(lambda _: self._abort())
        for connection in list(self._open):
            connection.finish()
        return emptied

    def _abort(self) -> None:
        """Abort all connections, and cancel all scheduled work."""
        for connection in list(self._open):
            connection.abort()
        self.turns.stop()
