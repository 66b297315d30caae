"""Simulated hosts: in-memory reactors with TCP that share one manually advanced clock."""

from __future__ import annotations

import heapq
import math
import threading
from collections import deque
from collections.abc import Callable
from itertools import count
from typing import Any, Final

from attrs import Factory, define
from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.base import DelayedCall
from twisted.python.failure import Failure

from raft.errors import BadConfiguration
from raft.testing.cluster.world import Pool

TURN_SECONDS: Final = 0.00001
"""The minimum delay of a delayed call, so that time passes even if a program busy-loops."""


@define(eq=False)
class SimulatedNetwork:
    """The clock and the network that a set of simulated hosts share.

    Attributes:
        mutex: held by the thread that advances time. Any thread may schedule a call without it.
        calling_thread: the id of the thread that is running a delayed call, or None.
    """

    now: float = 0.0
    ports: dict[int, MemoryPort] = Factory(dict)
    mutex: threading.RLock = Factory(threading.RLock)
    calling_thread: int | None = None
    on_call: Callable[[SimulatedHost, DelayedCall, float], None] | None = None
    """Called with each new delayed call and its delay."""
    before_run: Callable[[], None] | None = None
    _calls: list[tuple[float, int, SimulatedHost, DelayedCall]] = Factory(list)
    _numbers: count[int] = Factory(count)

    def plan(self, host: SimulatedHost, call: DelayedCall) -> None:
        """Schedule `call` to run on `host` when it is due."""
        heapq.heappush(self._calls, (call.getTime(), next(self._numbers), host, call))

    def run(self, seconds: float, until: Callable[[], object]) -> bool:
        """Advance time by `seconds` and run the due calls, but stop once `until()` is true.

        Returns whether it became true.
        """
        if not hasattr(seconds, "__float__") or math.isnan(seconds):
            raise BadConfiguration(f"cannot let {seconds!r} pass; give a number of seconds")
        with self.mutex:
            if self.before_run is not None:
                self.before_run()
            outer = self.calling_thread
            try:
                return self._run(self.now + seconds, until)
            finally:
                self.calling_thread = outer

    def _run(self, end: float, until: Callable[[], object]) -> bool:
        thread = threading.get_ident()
        while not until():
            if not self._calls or self._calls[0][0] > end:
                # Evaluating the condition may itself have advanced time.
                self.now = max(self.now, end)
                return False
            due, _, host, call = heapq.heappop(self._calls)
            self.now = max(self.now, due)
            if not call.active() or not host.is_alive:
                continue
            if call.getTime() > self.now:
                self.plan(host, call)
            elif host.is_paused:
                host.overdue.append(call)
            else:
                call.called, self.calling_thread = 1, thread
                call.func(*call.args, **call.kw)
                self.calling_thread = None
        return True


@define(eq=False)
class SimulatedHost:
    """The simulated reactor of one process.

    Attributes:
        delay_seconds: how long bytes take to arrive here.
    """

    network: SimulatedNetwork
    is_alive: bool = True
    is_paused: bool = False
    is_cut_off: bool = False
    delay_seconds: float = 0.0002
    overdue: list[DelayedCall] = Factory(list)
    sockets: dict[MemorySocket, None] = Factory(dict)

    def seconds(self) -> float:
        """See `IReactorTime`."""
        return self.network.now

    def callLater(self, delay: float, call: Any, *args: Any, **named: Any) -> DelayedCall:
        """See `IReactorTime`."""
        due = self.network.now + max(delay, TURN_SECONDS)
        delayed = DelayedCall(due, call, args, named, lambda _: None, self._plan, self.seconds)
        self._plan(delayed)
        if self.network.on_call is not None:
            self.network.on_call(self, delayed, delay)
        return delayed

    def _plan(self, call: DelayedCall) -> None:
        self.network.plan(self, call)

    def callFromThread(self, call: Any, *args: Any, **named: Any) -> None:
        """Run `call` in the next reactor turn."""
        self.callLater(0, call, *args, **named)

    def getThreadPool(self) -> Pool:
        """Return a thread pool that runs its work synchronously."""
        return Pool()

    def listenTCP(self, port: int, factory: Any, **_: object) -> MemoryPort:
        """See `IReactorTCP`."""
        self.network.ports[port] = MemoryPort(self, port, factory)
        return self.network.ports[port]

    def connectTCP(self, host: str, port: int, factory: Any, timeout: float, **_: object) -> None:
        """See `IReactorTCP`. Across a partition the attempt times out and is not refused."""

        def connect() -> None:
            found = self.network.ports.get(port)
            if found is None or not found.host.is_alive or is_cut:
                kind: Any = error.ConnectError if is_cut else error.ConnectionRefusedError
                factory.clientConnectionFailed(None, Failure(kind()))
            else:
                found.accept(self, factory)

        found = self.network.ports.get(port)
        is_cut = self.is_cut_off or (found is not None and found.host.is_cut_off)
        call = self.callLater(timeout if is_cut else self.delay_seconds, connect)
        factory.startedConnecting(MemoryConnector(call, IPv4Address("TCP", host, port)))

    def resume(self) -> None:
        """End a pause, and schedule the calls that became due during it."""
        self.is_paused = False
        for call in self.overdue:
            self._plan(call)
        self.overdue.clear()

    def reconnect(self) -> None:
        """End this host's partition, and deliver the bytes that it held up."""
        self.is_cut_off = False
        for socket in self.sockets:
            socket.wake()

    def kill(self) -> None:
        """Kill the process and close its connections, as the operating system would."""
        self.is_alive = False
        for socket in list(self.sockets):
            socket.loseConnection()


@define(eq=False)
class MemoryConnector:
    """A connection attempt in progress."""

    call: DelayedCall
    address: IPv4Address

    def getDestination(self) -> IPv4Address:
        """See `IConnector`."""
        return self.address

    def stopConnecting(self) -> None:
        """Cancel the connection attempt."""
        if self.call.active():
            self.call.cancel()


@define(eq=False)
class MemoryPort:
    """A simulated listening port."""

    host: SimulatedHost
    number: int
    factory: Any

    def getHost(self) -> IPv4Address:
        """See `IListeningPort`."""
        return IPv4Address("TCP", "127.0.0.1", self.number)

    def stopListening(self) -> None:
        """See `IListeningPort`."""
        self.host.network.ports.pop(self.number, None)

    def accept(self, caller: SimulatedHost, factory: Any) -> None:
        """Connect a protocol built by the caller's `factory` to one built by this port's."""
        here = MemorySocket(self.host, self.getHost())
        there = MemorySocket(caller, self.getHost(), here)
        here.other = there
        self.host.callLater(0, here.open, self.factory)
        there.open(factory)


@define(eq=False, slots=False)
class MemorySocket:
    """One end of a connection: the transport of its protocol."""

    host: SimulatedHost
    address: IPv4Address
    other: Any = None
    disconnecting: bool = False
    _protocol: Any = None
    _producer: Any = None
    _is_stalled: bool = False
    _is_reading: bool = True
    _arrived: deque[tuple[float, bytes | None]] = Factory(deque)
    """The pending input as (arrival time, bytes). None marks the end of the stream."""

    def open(self, factory: Any) -> None:
        """Build the protocol and connect it to this transport."""
        self.host.sockets[self] = None
        self._protocol = factory.buildProtocol(self.address)
        if self._protocol is None:
            self.loseConnection()
        else:
            self._protocol.makeConnection(self)

    def write(self, data: bytes | None) -> None:
        """See `ITransport`."""
        if not self.disconnecting:
            self.other.arrive(data)

    def arrive(self, chunk: bytes | None) -> None:
        """Queue bytes that the other end has written."""
        self._arrived.append((self.wake().getTime(), chunk))

    def wake(self) -> DelayedCall:
        """Schedule the delivery of queued input after the host's network delay."""
        return self.host.callLater(self.host.delay_seconds, self._read)

    def _read(self) -> None:
        arrived, host = self._arrived, self.host
        if host.is_cut_off or self.other.host.is_cut_off:
            return
        now = host.seconds()
        while self._is_reading and not self._is_stalled and arrived and arrived[0][0] <= now:
            _, chunk = arrived.popleft()
            if chunk is None:
                self.loseConnection()
            elif not self.disconnecting:
                self._protocol.dataReceived(chunk)

    def loseConnection(self) -> None:
        """See `ITransport`."""
        if not self.disconnecting:
            self.write(None)
            self.disconnecting = True
            del self.host.sockets[self]
            if self._protocol is not None:
                reason = Failure(error.ConnectionDone())
                self.host.callLater(0, self._protocol.connectionLost, reason)

    abortConnection = loseConnection

    def stall(self, is_stalled: bool) -> None:
        """Stall or resume the connection. A stall stops delivery and pauses both writers."""
        for end in (self, self.other):
            if end._is_stalled != is_stalled:
                end._is_stalled = is_stalled
                end.wake()
                if (producer := end._producer) is not None and not end.disconnecting:
                    (producer.pauseProducing if is_stalled else producer.resumeProducing)()

    def break_off(self, delivers_sent: bool = False) -> None:
        """Drop the connection. Bytes already sent by this end arrive only if `delivers_sent`."""
        if not delivers_sent and not self.disconnecting:
            self.other._arrived.clear()
        self.loseConnection()
        self.stall(False)

    def getPeer(self) -> IPv4Address:
        """See `ITransport`."""
        return self.address

    getHost = getPeer

    def pauseProducing(self) -> None:
        """Stop delivering input."""
        self._is_reading = False

    def resumeProducing(self) -> None:
        """Resume delivering input."""
        self._is_reading = True
        self.wake()

    def registerProducer(self, producer: object, streaming: bool) -> None:
        """See `IConsumer`. This transport is full only while it is stalled."""
        self._producer = producer

    def unregisterProducer(self) -> None:
        """See `IConsumer`."""
        self._producer = None
