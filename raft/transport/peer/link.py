"""The link to one peer: dialling, redialling with backoff, and replacing a silent connection."""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from typing import Any, Final

from attrs import Factory, define, frozen
from twisted.internet import error, protocol
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.errors import BadConfiguration
from raft.runtime.rate_limited_log import RateLimitedLog
from raft.transport.attempts import attempt_seconds
from raft.transport.endpoints import client_endpoint, parse_dial, quoted
from raft.transport.peer.outgoing import Outgoing
from raft.transport.peer.silence import Silence
from raft.transport.rejections import PeerRefusal, Rejection, RejectionKind
from raft.transport.tls.node_side import NodeTls

PROBES: Final = 3
"""How many dials follow a lost connection without a backoff, to find out whether the peer is down.

One is not enough: a dying process may close its connections before its listening socket.
"""
PROBE_INTERVAL_SECONDS: Final = 0.5
"""A peer that closes each connection after its handshake is probed only this often."""


@define
class RedialBackoff:
    """Exponential backoff between dials, with jitter and an upper limit."""

    rng: random.Random
    first_seconds: float = 0.05
    most_seconds: float = 1.0
    failures: int = 0

    def next(self) -> float:
        """Count a failure, and return the delay in seconds before the next dial."""
        wait = min(self.most_seconds, self.first_seconds * 1.7 ** min(self.failures, 16))
        self.failures += 1
        return wait * self.rng.uniform(0.5, 1.0)


@frozen
class LinkHooks:
    """What the links of one network share. `PeerNetwork` sets the callbacks.

    Attributes:
        open_connection: makes the protocol for one attempt.
        port_closed: called with a peer's id when its host begins to refuse connections.
        interval_seconds: how long an attempt runs before another starts beside it.
        least_seconds: the shortest time limit of an attempt.
    """

    reactor: Any
    open_connection: Callable[[PeerLink], Outgoing]
    port_closed: Callable[[str], object]
    interval_seconds: float
    least_seconds: float
    log: RateLimitedLog
    tls: NodeTls | None


@define(eq=False)
class _Attempt:
    """A dial whose handshake is not complete. `connecting` is None once TCP is connected."""

    address: str
    timer: Any
    connecting: Deferred[Any] | None = None


@define(eq=False)
class PeerLink:
    """Keeps a connection open to one peer, and redials until it is stopped.

    Attributes:
        connection: the connection whose handshake has succeeded, until it is lost or replaced.
        reached_at: the address at which that connection was dialled.
        refusal: why either side refused the last connection, or None.
        is_port_closed: whether the peer's host has refused the last dial.
        is_renewing: whether the link dials because the peer does not answer on `connection`.
    """

    hooks: LinkHooks
    peer: str
    address: str
    _backoff: RedialBackoff
    connection: Outgoing | None = None
    reached_at: str = ""
    refusal: PeerRefusal | None = None
    is_port_closed: bool = False
    is_renewing: bool = False
    silence: Silence = Factory(Silence)
    _attempts: dict[Outgoing, _Attempt] = Factory(dict)
    """The attempts in progress, the oldest first."""
    _attempt_count: int = 0
    _retry: Any = None
    """The timer of the next dial after a failure."""
    _overlap: Any = None
    """The timer of the next dial beside one that is still in progress."""
    _was_hung_up: bool = False
    _stopped: bool = False
    _logged_reason: str = ""
    _resolved: str = ""
    """The address of the last connection, with the host's name resolved."""
    _probes_left: int = 0
    _probed_at: float = -math.inf

    @property
    def ready(self) -> Outgoing | None:
        """The connection, if messages can be sent over it."""
        connection = self.connection
        return connection if connection is not None and connection.is_open else None

    # Dialling.

    def start(self) -> None:
        """Dial the peer, unless the link is stopped. A failure or a delay schedules the next dial.

        The host name is resolved each time, except in the quick redials after a lost connection,
        which use the IP address that was last reached.
        """
        self._cancel_timers()
        if self._stopped:
            return
        hooks, connection = self.hooks, self.hooks.open_connection(self)
        self._attempt_count = self._attempt_count + 1 if self._attempts else 0
        limit = attempt_seconds(self._attempt_count, hooks.interval_seconds)
        limit = max(limit, hooks.least_seconds)
        try:
            address = (self._probes_left and self._resolved) or self.address
            endpoint = client_endpoint(hooks.reactor, address, limit)
            self._secure(connection)
        except BadConfiguration as wrong:
            self._redial_later(str(wrong))
            return
        connection.closed.addCallback(self._lost, connection)
        factory = protocol.Factory.forProtocol(lambda: connection)
        factory.noisy = False
        # The endpoint's own time limit covers neither the name lookup nor the handshake.
        timer = hooks.reactor.callLater(limit, self._expire, connection)
        attempt = self._attempts[connection] = _Attempt(self.address, timer)
        self._overlap = hooks.reactor.callLater(hooks.interval_seconds, self._dial_beside)
        attempt.connecting = connecting = endpoint.connect(factory)
        connecting.addCallbacks(self._connected, self._failed, errbackArgs=(connection,))

    def _secure(self, connection: Outgoing) -> None:
        """Set up TLS. With `allow_plaintext`, try plaintext once after the peer hung up on TLS."""
        was_hung_up = self._was_hung_up
        self._was_hung_up = False
        tls, address = self.hooks.tls, parse_dial(self.address)
        # A Unix socket stays on this host, so it needs no encryption.
        if tls is None or address.kind == "unix" or (was_hung_up and tls.allow_plaintext):
            return
        if address.kind not in ("tcp", "tcp6"):
            raise BadConfiguration("with [tls], a peer address must be HOST:PORT or unix:PATH")
        connection.tls = tls.session_to(address.host, self.peer)

    def _dial_beside(self) -> None:
        self._overlap = None
        if self.connection is None or self.is_renewing:
            self._probes_left = 0
            self.is_port_closed = False
            self._log_once(f"no answer within {self.hooks.interval_seconds:g} s")
            self.start()

    def hurry(self) -> None:
        """Skip the remaining backoff and dial now, because the peer is known to be up.

        It does nothing while the latest dial is in progress or the peer is connected.
        """
        if self._retry is not None:
            self.start()

    def move(self, address: str) -> None:
        """Use `address` from now on. A slow attempt at the old address may still succeed."""
        self.address = address
        self._resolved = ""
        self._backoff.failures = 0
        if self.connection is None:
            self.refusal = None
            self.is_port_closed = False
            self.start()

    def answered(self) -> None:
        """Record that the peer has answered a request, so the connection works."""
        self.silence.answered()
        self.is_renewing = False

    def check_silence(self, now: float) -> None:
        """Dial again if the peer answers nothing. The connection stays until another one works."""
        if self.silence.check(now) and self.ready is not None and not self.is_renewing:
            self.is_renewing = True
            self._log_once("it does not answer on the present connection")
            self.start()

    def renew(self) -> None:
        """Dial once more, because the peer reports that it receives no answers."""
        if self.ready is not None and not self._attempts:
            self.start()

    # The outcome of an attempt.

    def _connected(self, connection: Outgoing) -> None:
        self.is_port_closed = False
        if (attempt := self._attempts.get(connection)) is None:
            return
        attempt.connecting = None
        peer = connection.transport.getPeer() if connection.transport is not None else None
        is_current = attempt.address == self.address and parse_dial(self.address).kind == "tcp"
        if is_current and isinstance(peer, IPv4Address | IPv6Address):
            self._resolved = f"tcp:host={quoted(peer.host)}:port={peer.port}"

    def handshake_received(self, connection: Outgoing) -> None:
        """Make `connection` the link's connection, because its handshake has succeeded."""
        attempts = list(self._attempts)
        position = attempts.index(connection)
        for at, other in enumerate(attempts):
            # The peer keeps the connection whose handshake it has received last. That may be a
            # later attempt, which must then replace this connection.
            if at < position or (at > position and self._attempts[other].connecting is not None):
                self._cancel(other)
        attempt = self._attempts.pop(connection)
        attempt.timer.cancel()
        self._cancel_timers()
        old = self.connection
        self.connection = connection
        self.reached_at = attempt.address
        self._backoff.failures = 0
        self._probes_left = 0
        self._logged_reason = ""
        self.refusal = None
        self.is_renewing = False
        self.silence.excuse()
        if old is not None:
            old.discard("a new connection has replaced it")

    def _failed(self, failure: Failure, connection: Outgoing) -> None:
        if connection not in self._attempts:
            return
        failure.trap(Exception)
        was_closed = self.is_port_closed
        self.is_port_closed = bool(failure.check(error.ConnectionRefusedError))
        self.refusal = None
        self._probes_left = 0
        if self.is_port_closed and not was_closed:
            self.hooks.port_closed(self.peer)
        self._attempt_failed(connection, failure.getErrorMessage())

    def _lost(self, text: str, connection: Outgoing) -> str:
        if connection is self.connection:
            self.connection = None
            self.is_renewing = False
            now = self.hooks.reactor.seconds()
            if now - self._probed_at >= PROBE_INTERVAL_SECONDS:
                self._probes_left = PROBES
                self._probed_at = now
            if self._attempts:
                # The peer has probably closed it for a later attempt, whose response is in flight.
                self._cancel_timers()
                self._retry = self.hooks.reactor.callLater(
                    self._backoff.first_seconds, self._retry_if_needed
                )
            else:
                self._redial_later(text)
        elif connection in self._attempts:
            self._was_hung_up = connection.tls is not None and connection.tls.was_hung_up
            self.refusal = connection.refusal
            if self.refusal is None and connection.tls and connection.tls.refusal:
                self.refusal = PeerRefusal(Rejection(RejectionKind.TLS, text), is_by_peer=None)
            self._probes_left = 0 if self.refusal else max(0, self._probes_left - 1)
            self._attempt_failed(connection, text)
        return text

    def _attempt_failed(self, connection: Outgoing, reason: str) -> None:
        is_latest = connection is next(reversed(self._attempts)) and self._retry is None
        self._attempts.pop(connection).timer.cancel()
        if self.connection is not None and not self.is_renewing:
            self.refusal = None
        elif not is_latest:
            self._log_once(reason)
        else:
            self._redial_later(reason)

    def _expire(self, connection: Outgoing) -> None:
        connection.counters.stalled += connection.is_open
        self._cancel(connection)

    def _redial_later(self, reason: str) -> None:
        if self._stopped:
            return
        wait = (PROBES - self._probes_left) * 0.002 if self._probes_left else self._backoff.next()
        self._log_once(reason)
        self._cancel_timers()
        self._retry = self.hooks.reactor.callLater(wait, self._retry_if_needed)

    def _retry_if_needed(self) -> None:
        self._retry = None
        if self.connection is None or self.is_renewing:
            self.start()

    def _log_once(self, reason: str) -> None:
        if reason != self._logged_reason:
            self._logged_reason = reason
            self.hooks.log.info(
                "No connection to node {peer} at {address} ({reason}); trying again",
                self.peer,
                peer=self.peer,
                address=self.address,
                reason=reason,
            )

    # Stopping.

    def _cancel(self, connection: Outgoing) -> None:
        attempt = self._attempts.pop(connection)
        if attempt.timer.active():
            attempt.timer.cancel()
        if attempt.connecting is not None:
            attempt.connecting.cancel()
        else:
            connection.discard("the handshake took too long")

    def _cancel_timers(self) -> None:
        for timer in (self._retry, self._overlap):
            if timer is not None:
                timer.cancel()
        self._retry = None
        self._overlap = None

    def stop(self) -> None:
        """Dial no more; the caller closes `connection`."""
        self._stopped = True
        self._cancel_timers()
        for connection in list(self._attempts):
            self._cancel(connection)
