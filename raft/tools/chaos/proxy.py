"""A TCP proxy for one port of a node, with faults that can be injected in each direction.

A `Link` governs all bytes from one party to another, over any connection. Each connection between
nodes carries messages in one direction, but the reply to its handshake and the notice that it was
closed travel the other way, and a cut link holds those back too. A node that is cut off therefore
learns nothing, not even that the other side has died.

A proxy in user space cannot lose or reorder single packets of a connection. A stream that has lost
bytes is never continued, but is reset when the link heals.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from enum import Enum
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.interfaces import IPushProducer
from twisted.internet.protocol import Factory as ProtocolFactory
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from raft.transport.boxes import HANDSHAKE_BOX_BYTES, HANDSHAKE_KEYS, BadBox, Box, BoxParser

QUEUE_BYTES: Final = 256 << 10
"""The number of bytes that a slowed flow may queue before it stops reading from its sender."""

REMEMBERED_BYTES: Final = 64 << 10
"""The number of bytes kept from the start of each stream, for `Link.duplicate` to replay."""

DUPLICATE_SECONDS: Final = 1.0
CONNECT_SECONDS: Final = 5.0

UNIDENTIFIED: Final = "?"
"""The name of a caller that sends no valid handshake."""


class Mode(Enum):
    """What a link does with bytes."""

    OPEN = "open"
    CUT = "cut"
    """Bytes are accepted and discarded, so the sender notices nothing."""
    STALL = "stall"
    """Bytes are not read, so the sender's buffers fill. They arrive when the link opens again."""
    TRICKLE = "trickle"
    """One byte arrives each second."""
    REFUSE = "refuse"
    """Existing and new connections are reset."""


@define(eq=False)
class Link:
    """All traffic from one party to another. `become` changes how it is treated."""

    source: str
    target: str
    mode: Mode = Mode.OPEN
    delay_seconds: float = 0.0
    flows: set[Flow] = Factory(set)

    def become(self, mode: Mode, delay_seconds: float = 0.0) -> None:
        """Switch the link to `mode`, and delay its bytes by `delay_seconds`.

        `REFUSE` resets its connections. Those that lost bytes during a cut are reset when the cut
        ends.
        """
        self.mode = mode
        self.delay_seconds = delay_seconds
        for flow in list(self.flows):
            if mode is Mode.REFUSE or (flow.has_lost and mode is not Mode.CUT):
                flow.pair.abort()
            else:
                flow.update()

    def reset(self) -> int:
        """Reset all connections that use this link, and return their number."""
        flows = list(self.flows)
        for flow in flows:
            flow.pair.abort()
        return len(flows)

    def garble(self, rng: random.Random) -> int:
        """Inject garbage into all connections from source to target, and return their number.

        No byte of the garbage is ASCII, so it cannot form a valid number, name or record, and
        cannot be mistaken for a message.
        """
        flows = [flow for flow in self.flows if flow.is_forward and not flow.has_ended]
        for flow in flows:
            flow.write(bytes(rng.randrange(0x80, 0x100) for _ in range(4096)))
        return len(flows)

    def duplicate(self) -> int:
        """Replay the first bytes of each connection from source to target on a new connection.

        Returns the number of connections that were replayed.
        """
        flows = [flow for flow in self.flows if flow.is_forward and flow.remembered]
        for flow in flows:
            flow.pair.proxy.repeat(bytes(flow.remembered))
        return len(flows)


@implementer(IPushProducer)
class Flow:
    """One direction of one connection, from its `sender` to its `receiver`."""

    def __init__(self, pair: Pair, link: Link, is_forward: bool) -> None:
        """Start empty. The transports `sender` and `receiver` are set once they exist."""
        self.pair = pair
        self.link = link
        self.is_forward = is_forward
        self.sender: Any = None
        self.receiver: Any = None
        self.has_lost = False
        self.has_ended = False
        self.remembered = bytearray()
        self._queue: deque[tuple[float, bytes]] = deque()
        self._queued_bytes = 0
        self._is_full = False
        self._is_held = False
        self._timer: Any = None
        link.flows.add(self)

    def write(self, octets: bytes) -> None:
        """Queue bytes from the sender for delivery, or discard them if the link is cut.

        Empty bytes mark the end of the stream.
        """
        if self.pair.is_over:
            return
        if self.link.mode is Mode.CUT:
            self.has_lost = True
            return
        space = REMEMBERED_BYTES - len(self.remembered)
        if space > 0 and self.is_forward:
            self.remembered += octets[:space]
        due = self.pair.proxy.seconds() + self.link.delay_seconds
        self._queue.append((due, octets))
        self._queued_bytes += len(octets)
        self.update()

    def end(self) -> None:
        """Record that the sender has closed. The receiver sees this after all earlier bytes."""
        if not self.has_ended:
            self.has_ended = True
            self.write(b"")

    def update(self) -> None:
        """Deliver the bytes that are due, and pause or resume the sender as buffers allow."""
        self._stop_timer()
        if self.receiver is not None:
            self._deliver()
        stalled = self.link.mode is Mode.STALL or self._queued_bytes > QUEUE_BYTES
        held = stalled or self._is_full or self.receiver is None
        if held is not self._is_held and self.sender is not None and not self.has_ended:
            self._is_held = held
            if held:
                self.sender.pauseProducing()
            else:
                self.sender.resumeProducing()

    def _deliver(self) -> None:
        now = self.pair.proxy.seconds()
        while self._queue and self.link.mode in (Mode.OPEN, Mode.TRICKLE):
            due, octets = self._queue[0]
            if due > now:
                self._timer = self.pair.proxy.call_later(due - now, self._wake)
                return
            self._queue.popleft()
            if not octets:
                # A producer that stays registered would keep the connection open.
                self.receiver.unregisterProducer()
                self.receiver.loseConnection()
                return
            if self.link.mode is Mode.TRICKLE and len(octets) > 1:
                self._queue.appendleft((now + 1.0, octets[1:]))
                octets = octets[:1]
            self._queued_bytes -= len(octets)
            self.receiver.write(octets)

    def _wake(self) -> None:
        self._timer = None
        self.update()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def forget(self) -> None:
        """Discard all queued bytes and leave the link, because the connection is closed."""
        self.link.flows.discard(self)
        self._queue.clear()
        self._stop_timer()

    # -- What the receiver's transport calls ---------------------------------------------------

    def pauseProducing(self) -> None:
        """Stop reading from the sender, because the receiver's buffer is full."""
        self._is_full = True
        self.update()

    def resumeProducing(self) -> None:
        """Resume reading from the sender."""
        self._is_full = False
        self.update()

    def stopProducing(self) -> None:
        """Do nothing, because the receiver's `connectionLost` handles the closing."""


class Pair(Protocol):
    """An accepted connection, paired with the proxy's own connection to the node."""

    transport: Any

    def __init__(self, proxy: Proxy) -> None:
        """Do not connect to the node until the caller has been identified."""
        self.proxy = proxy
        self.is_over = False
        self._parser = BoxParser(HANDSHAKE_BOX_BYTES, HANDSHAKE_KEYS)
        self._early = bytearray()
        self._near_is_gone = False
        self._far_is_gone = False
        self._far: Any = None
        self._forward: Flow | None = None
        self._backward: Flow | None = None

    def connectionMade(self) -> None:
        """Connect to the node at once on a client port, where the caller is already known."""
        self.proxy.pairs.add(self)
        if self.proxy.source:
            self._begin(self.proxy.source)

    def dataReceived(self, data: bytes) -> None:
        """Forward bytes, after identifying the caller from the handshake in the first of them."""
        if self._forward is not None:
            self._forward.write(data)
            return
        self._early += data
        try:
            self._parser.feed(data, self._handshake_received)
        except BadBox:
            self._begin(UNIDENTIFIED)

    def _handshake_received(self, box: Box) -> None:
        self._parser.stop()
        self._begin(box.get(b"server_id", UNIDENTIFIED.encode()).decode("utf-8", "replace"))

    def _begin(self, source: str) -> None:
        proxy = self.proxy
        there, back = proxy.link(source, proxy.target), proxy.link(proxy.target, source)
        if Mode.REFUSE in (there.mode, back.mode):
            self.abort()
            return
        self._forward, self._backward = Flow(self, there, True), Flow(self, back, False)
        self._forward.sender = self._backward.receiver = self.transport
        self.transport.registerProducer(self._backward, True)
        if self._early:
            self._forward.write(bytes(self._early))
        proxy.dial(_Far(self))

    def reached(self, far: Any) -> None:
        """Join the two connections, now that the node has accepted the proxy's."""
        self._far = far
        if self.is_over or self._forward is None or self._backward is None:
            far.abortConnection()
            return
        self._backward.sender = self._forward.receiver = far
        far.registerProducer(self._forward, True)
        self._forward.update()
        self._backward.update()

    def heard(self, octets: bytes) -> None:
        """Forward bytes from the node to the caller."""
        if self._backward is not None:
            self._backward.write(octets)

    def far_lost(self) -> None:
        """Close the caller's side once the link allows, because the node closed or refused."""
        self._far_is_gone = True
        if self._backward is not None:
            self._backward.end()
        self._finish_if_alone()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Close the node's side once the link allows, because the caller has closed."""
        self._near_is_gone = True
        if self._forward is not None:
            self._forward.end()
        self._finish_if_alone()

    def _finish_if_alone(self) -> None:
        if self._near_is_gone and (self._forward is None or self._far_is_gone):
            self._finish()

    def abort(self) -> None:
        """Reset both connections at once."""
        self._finish()
        for transport in (self.transport, self._far):
            if transport is not None:
                transport.abortConnection()

    def _finish(self) -> None:
        self.is_over = True
        self.proxy.pairs.discard(self)
        for flow in (self._forward, self._backward):
            if flow is not None:
                flow.forget()


class _Far(Protocol):
    """The proxy's connection to the node."""

    transport: Any

    def __init__(self, pair: Pair) -> None:
        self.pair = pair

    def connectionMade(self) -> None:
        """Join this connection to the accepted one."""
        self.pair.reached(self.transport)

    def dataReceived(self, data: bytes) -> None:
        """Forward bytes to the caller."""
        self.pair.heard(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Forward the closing to the caller."""
        self.pair.far_lost()


class _Repeated(Protocol):
    """A connection that replays another connection's bytes, and ignores all replies."""

    transport: Any

    def __init__(self, octets: bytes, closes: Callable[[Any], object]) -> None:
        self._octets = octets
        self._closes = closes

    def connectionMade(self) -> None:
        """Send all the bytes at once, and close a little later."""
        self.transport.write(self._octets)
        self._closes(self.transport)


@define(eq=False, repr=False)
class Proxy:
    """A proxy for one port of a node, which connects to the node for each accepted connection.

    Attributes:
        target: the node's id.
        link: returns the link from one party to another.
        source: the caller's name if it is always the same, or "" to take it from handshakes.
        pairs: the open connections.
        port: the port on loopback, once it listens.
    """

    _reactor: Any
    target: str
    _address: tuple[str, int]
    """The host and port at which the node listens."""
    link: Callable[[str, str], Link]
    source: str = ""
    pairs: set[Pair] = Factory(set)
    port: int = 0
    _listening: Any = None

    def listen(self, host: str = "127.0.0.1", port: int = 0) -> int:
        """Start listening, and return the port number."""
        factory = ProtocolFactory.forProtocol(lambda: Pair(self))
        factory.noisy = False
        self._listening = self._reactor.listenTCP(port, factory, interface=host)
        self.port = self._listening.getHost().port
        return self.port

    def dial(self, far: _Far) -> None:
        """Connect to the node itself."""
        self._connect(lambda: far).addErrback(lambda _: far.pair.far_lost())

    def repeat(self, octets: bytes) -> None:
        """Open a new connection to the node, and replay `octets` on it."""

        def close(transport: Any) -> None:
            self.call_later(DUPLICATE_SECONDS, transport.abortConnection)

        # Ignore a failure to connect: the node may be down.
        self._connect(lambda: _Repeated(octets, close)).addErrback(lambda _: None)

    def _connect(self, protocol: Callable[[], Protocol]) -> Deferred[Any]:
        factory = ProtocolFactory.forProtocol(protocol)
        factory.noisy = False
        endpoint = TCP4ClientEndpoint(self._reactor, *self._address, timeout=CONNECT_SECONDS)
        return endpoint.connect(factory)

    def seconds(self) -> float:
        """Return the reactor's time."""
        return float(self._reactor.seconds())

    def call_later(self, seconds: float, call: Callable[[], object]) -> Any:
        """Schedule `call` on the reactor."""
        return self._reactor.callLater(seconds, call)

    def close(self) -> Deferred[Any]:
        """Reset all connections and stop listening. The Deferred fires when the port is closed."""
        for pair in list(self.pairs):
            pair.abort()
        return maybeDeferred(self._listening.stopListening)
