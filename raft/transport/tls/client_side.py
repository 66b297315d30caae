"""TLS for clients: credentials, access tokens, and verification of a node's identity."""

from __future__ import annotations

from functools import partial
from typing import Protocol

from cryptography.hazmat.primitives.serialization import Encoding
from twisted.logger import Logger

from raft.errors import BadConfiguration
from raft.security.certificates import CertificateFacts
from raft.security.credentials import Credentials, checked_token
from raft.security.node_check import NodeCheck
from raft.security.private_files import change_marks
from raft.transport.tls.contexts import LoadedCredentials
from raft.transport.tls.session import TlsSession

_log = Logger()


class TlsDialler(Protocol):
    """The TLS settings and sessions that a client needs to connect to a node.

    Attributes:
        allow_plaintext: whether a node that speaks no TLS is dialled again without it.
        handshake_pairs: additional key-value pairs for the `Hello`.
    """

    allow_plaintext: bool
    handshake_pairs: list[tuple[bytes, bytes]]

    def session_to(self, host: str) -> TlsSession:
        """Return the session for a new connection to any node at `host`."""


class ClientTls:
    """A client's TLS credentials, from which it creates a session for each connection."""

    def __init__(self, files: Credentials, token: str = "", allow_plaintext: bool = False) -> None:
        """Read the files; raise BadConfiguration if one of them is wrong."""
        self.handshake_pairs = [(b"token", checked_token(token).encode())] if token else []
        # An attacker on the path could make TLS fail, and then read the token in plaintext.
        self.allow_plaintext = allow_plaintext and not token
        self._files = files
        self._nodes = NodeCheck()
        self._marks = self._current_marks()
        self._read()

    def _current_marks(self) -> list[object]:
        files = self._files
        return change_marks(files.certificate, files.key, files.authorities_file)

    def _read(self) -> None:
        loaded = LoadedCredentials.read(self._files)
        self._context = loaded.context()
        if loaded.chain and loaded.chain[0].principal is not None:
            self._nodes.cluster = loaded.chain[0].principal.cluster

    def session_to(self, host: str) -> TlsSession:
        """See `TlsDialler`; files that have changed are read again first."""
        if (marks := self._current_marks()) != self._marks:
            self._marks = marks
            try:
                self._read()
            except BadConfiguration as error:
                _log.warn(
                    "The client could not reload its TLS files, and keeps its former "
                    "certificate: {error}",
                    error=error,
                )
        return TlsSession(self._context, partial(self._check_peer, host))

    def _check_peer(self, host: str, certificate: CertificateFacts) -> str | None:
        der = partial(certificate.parsed.public_bytes, Encoding.DER)
        return self._nodes.rejection_reason(certificate.principal, host, der)


def client_tls(files: object, token: str = "", allow_plaintext: bool = False) -> ClientTls | None:
    """Return the `ClientTls` for a client's arguments, or None; raise BadConfiguration if bad."""
    if isinstance(files, Credentials):
        return ClientTls(files, token, allow_plaintext)
    if files is not None:
        raise BadConfiguration(f"tls is a {type(files).__name__}; pass raft.Credentials(FILE)")
    if token:
        raise BadConfiguration(
            "a token is only sent over TLS; also specify the trusted CAs (authorities)"
        )
    return None
