"""HTTPS and authentication for the HTTP server of a node with TLS.

If other hosts can reach the port, every page except the health checks requires a certificate or a
token.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.interfaces import IHandshakeListener, IUNIXTransport
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from raft.errors import Unauthorized
from raft.ops.http_connections import HttpConnection
from raft.security.access import hashed
from raft.security.names import Principal
from raft.transport.endpoints import parse_listen
from raft.transport.tls.node_side import NodeTls
from raft.transport.tls.session import FIRST_BYTE, TlsSession

if TYPE_CHECKING:
    from twisted.web.server import Request


def needs_https(endpoint: str) -> bool:
    """Return whether other hosts may be able to reach `endpoint`."""
    return not parse_listen(endpoint).is_private


def _token_hash(request: Request) -> str:
    scheme, _, given = (request.getHeader(b"Authorization") or b"").partition(b" ")
    # A browser prompts for Basic authentication, in which the token is the password.
    token = given.strip() if scheme.lower() == b"bearer" else request.getPassword()
    return hashed(token) if token else ""


@implementer(IHandshakeListener)
class HttpsConnection(HttpConnection):
    """An HTTP connection that may use TLS. Its handshake counts against the node's budget."""

    def __init__(self, tls: NodeTls, has_open_pages: bool, factory: Any, wrapped: Any) -> None:
        super().__init__(factory, wrapped)
        self._tls = tls
        self._has_open_pages = has_open_pages
        self._session: TlsSession | None = None
        self._is_new = True
        self._proved_by: str | None = None
        """The hash of the last accepted token; empty if the client used a certificate."""

    @property
    def certified_hosts(self) -> list[str]:
        """The host names in the node's certificate; empty on a plaintext connection."""
        return self._tls.hosts if self._session is not None else []

    def dataReceived(self, data: bytes) -> None:
        """Start TLS if the first byte begins a TLS handshake."""
        is_first, self._is_new = self._is_new, False
        if is_first and data.startswith(FIRST_BYTE):
            self._session = self._tls.client_session(for_anybody=True)
            self._session.accept(self.transport, self._tls.turns, data)
        else:
            super().dataReceived(data)

    def handshakeCompleted(self) -> None:
        """See `IHandshakeListener`."""
        if self._session is not None:
            self._session.completed()

    def refusal(self, request: Request) -> tuple[int, str] | None:
        """Return the HTTP status and the message with which to refuse `request`, or None."""
        if self._has_open_pages:
            return None
        if self._session is None:
            return None if self._tls.allow_plaintext else (400, "This port accepts only HTTPS.\n")
        if request.path == b"/health" or request.path.startswith(b"/health/"):
            return None
        token_hash = _token_hash(request)
        try:
            self._tls.identify(self._session, token_hash)
        except Unauthorized as error:
            self._tls.note_refusal("HTTP", error)
            # Chromium takes one challenge from each header line, and ignores a line with two.
            challenges = ['Basic realm="raft"', 'Bearer realm="raft"']
            request.responseHeaders.setRawHeaders("WWW-Authenticate", challenges)
            return 401, f"This page needs the role reader: {error.args[0]}.\n"
        self._proved_by = token_hash
        return None

    def caller(self, request: Request, logs: bool) -> Principal | None:
        """Authenticate a caller of the JSON API as the client port does; None has admin rights.

        Raises:
            Unauthorized: the caller has no valid certificate or token. With `logs`, the refusal is
                logged and counted.
        """
        token_hash = _token_hash(request)
        may_be_plain = self._tls.allow_plaintext or IUNIXTransport.providedBy(self.transport)
        try:
            if self._session is None and not may_be_plain:
                raise Unauthorized("this node has TLS, so use https://")
            is_named = self._session is not None or token_hash
            return self._tls.identify(self._session, token_hash) if is_named else None
        except Unauthorized as error:
            if logs:
                self._tls.note_refusal("HTTP", error)
            raise

    def reauthorize(self) -> None:
        """Abort the connection, such as an event stream, if its credentials are no longer valid.

        Only the credentials that `refusal` last accepted for a page are checked.
        """
        if self._proved_by is not None:
            try:
                self._tls.identify(self._session, self._proved_by)
            except Unauthorized:
                self.transport.abortConnection()

    def _close(self) -> None:
        super()._close()
        if self._session is not None:
            # TLS has sent close_notify, and would wait for that of an idle client.
            self.transport.protocol.transport.loseConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Release this connection's slot among the pending TLS handshakes."""
        if self._session is not None:
            self._session.lost(reason)
        super().connectionLost(reason)
