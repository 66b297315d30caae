"""TLS on one connection: the handshake, and the verified certificate or the cause of failure.

TLS is started on the TCP transport instead of wrapping a factory. So one port can accept both TLS
and plaintext, and socket options, flow control and connection limits work as they do without TLS.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cryptography import x509
from OpenSSL import SSL
from twisted.internet.interfaces import (
    IOpenSSLClientConnectionCreator,
    IOpenSSLServerConnectionCreator,
)
from twisted.python.failure import Failure
from zope.interface import implementer

from raft.runtime.twisted_internals import is_aborting
from raft.security.certificates import CertificateFacts
from raft.transport.client.failures import HUNG_UP
from raft.transport.tls.causes import alert_cause, verification_cause
from raft.transport.tls.handshakes import HandshakeTurns

FIRST_BYTE: Final = b"\x16"
"""The first byte of a TLS connection. AMP begins with 0, and HTTP with a letter."""
HANDSHAKE_BYTES: Final = 64 << 10
"""A connection that sends more than this without completing its TLS handshake is aborted."""


@implementer(IOpenSSLServerConnectionCreator, IOpenSSLClientConnectionCreator)
class TlsSession:
    """One side's TLS state for one connection.

    Attributes:
        chain: the other side's certificate, followed by its CAs. Trust it only once `is_done`.
        is_done: whether the handshake has succeeded.
        refusal: why either side refused the other, or empty.
        was_hung_up: whether the dialled side closed the connection during the handshake without an
            alert, as a plaintext port does.
    """

    def __init__(
        self,
        context: SSL.Context,
        check: Callable[[CertificateFacts], str | None] = lambda _: None,
        needs_certificate: bool = True,
    ) -> None:
        """Create the session. `check` may reject a verified certificate by returning a reason."""
        self.chain: list[CertificateFacts] = []
        self.is_done = self.was_hung_up = False
        self.refusal = ""
        self._context = context
        self._check_peer = check
        self._mode = SSL.VERIFY_PEER | (SSL.VERIFY_FAIL_IF_NO_PEER_CERT if needs_certificate else 0)
        self._turns: HandshakeTurns | None = None
        self._layer: Any = None
        self._taken_bytes = self._steps = 0

    @property
    def certificate(self) -> CertificateFacts | None:
        """The certificate whose key the other side has proved to hold."""
        return self.chain[0] if self.is_done and self.chain else None

    @property
    def is_accepted(self) -> bool:
        """Whether this is an incoming connection."""
        return self._turns is not None

    def serverConnectionForTLS(self, tlsProtocol: object) -> SSL.Connection:
        """Return OpenSSL's connection."""
        self._layer = tlsProtocol
        connection = SSL.Connection(self._context, None)
        connection.set_verify(self._mode, self._verify)
        return connection

    clientConnectionForTLS = serverConnectionForTLS

    def _verify(self, _: object, shown: Any, error: int, depth: int, is_valid: int) -> bool:
        """Check one certificate of the chain. OpenSSL passes the root first."""
        try:
            certificate = CertificateFacts.of(shown.to_cryptography())
        except (ValueError, x509.InvalidVersion):
            self.refusal = "its certificate cannot be parsed"
            return False
        self.chain.insert(0, certificate)
        if not is_valid:
            self.refusal = verification_cause(error, depth, certificate)
        elif depth == 0:
            self.refusal = self.refusal or self._check_peer(certificate) or ""
        return not self.refusal

    def accept(self, transport: Any, turns: HandshakeTurns, octets: bytes) -> None:
        """Process incoming handshake bytes when `turns` allows, and pause reading until then."""
        self._turns = turns
        transport.pauseProducing()
        self._steps += 1
        turns.take(
            self, partial(self._run_handshake_step, transport, turns, octets), self._steps == 2
        )

    def _run_handshake_step(self, transport: Any, turns: HandshakeTurns, octets: bytes) -> None:
        if transport.disconnecting or is_aborting(transport):
            return
        transport.resumeProducing()
        if self._layer is None:
            transport.startTLS(self)
            transport.protocol.dataReceived = partial(self.accept, transport, turns)
        type(self._layer).dataReceived(self._layer, octets)
        self._taken_bytes += len(octets)
        if not self.is_done and self._taken_bytes > HANDSHAKE_BYTES:
            self.refusal = f"its handshake has more than {HANDSHAKE_BYTES} bytes"
            transport.abortConnection()

    def completed(self) -> None:
        """Record that the handshake is done, so that further bytes bypass the time budget."""
        self.is_done = True
        vars(self._layer).pop("dataReceived", None)

    def lost(self, reason: Failure, by_this_side: bool = False) -> str:
        """Clean up after the connection is lost; return why TLS failed, or "" if it did not.

        If the dialled side closed the connection during the handshake without an alert, this sets
        `was_hung_up`. `by_this_side` says that this side closed it.
        """
        layer, self._layer = self._layer, None
        if layer is not None:
            # These would keep OpenSSL's buffers until the garbage collector comes.
            vars(layer).pop("dataReceived", None)
            vars(layer).pop("write", None)
        if isinstance(reason.value, SSL.Error):
            self.refusal = self.refusal or alert_cause(reason.value)
        if self._turns is not None:
            self._turns.forget(self)
        elif not (self.is_done or self.refusal or by_this_side):
            self.was_hung_up = True
            return HUNG_UP
        return self.refusal
