"""A client's TLS: its files, its token, and its check of a node's name."""

from __future__ import annotations

from functools import partial
from typing import Protocol

from service_identity import CertificateError, VerificationError
from service_identity.cryptography import verify_certificate_hostname, verify_certificate_ip_address
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.logger import Logger

from raft.errors import BadConfiguration
from raft.security.certificates import CertificateFacts
from raft.security.credentials import Credentials, checked_token
from raft.security.names import node_objection
from raft.security.private_files import change_marks
from raft.transport.tls.contexts import LoadedCredentials
from raft.transport.tls.session import TlsSession

_log = Logger()


class TlsDialler(Protocol):
    """What `dial` needs for TLS.

    Attributes:
        allow_plaintext: whether a node that speaks no TLS is dialled again without it.
        greeting_pairs: further pairs of the `Hello`.
    """

    allow_plaintext: bool
    greeting_pairs: list[tuple[bytes, bytes]]

    def session_to(self, host: str) -> TlsSession:
        """Return the session for a new connection to any node at `host`."""


class ClientTls:
    """The `TlsDialler` of a client."""

    def __init__(self, files: Credentials, token: str = "", allow_plaintext: bool = False) -> None:
        """Read the files; raise BadConfiguration if one of them is wrong."""
        self.greeting_pairs = [(b"token", checked_token(token).encode())] if token else []
        # Anybody on the way can make a handshake fail, and would then be sent the token.
        self.allow_plaintext = allow_plaintext and not token
        self._files = files
        self._cluster = ""
        self._marks = self._present_marks()
        self._read()

    def _present_marks(self) -> list[object]:
        files = self._files
        return change_marks(files.certificate, files.key, files.authorities_file)

    def _read(self) -> None:
        loaded = LoadedCredentials.read(self._files)
        self._context = loaded.context()
        if loaded.chain and loaded.chain[0].principal is not None:
            self._cluster = loaded.chain[0].principal.cluster

    def session_to(self, host: str) -> TlsSession:
        """See `TlsDialler`; files that have changed are read again first."""
        if (marks := self._present_marks()) != self._marks:
            self._marks = marks
            try:
                self._read()
            except BadConfiguration as error:
                _log.warn("The client keeps its former certificate: {error}", error=error)
        return TlsSession(self._context, partial(self._judge, host))

    def _judge(self, host: str, certificate: CertificateFacts) -> str | None:
        found = certificate.principal
        if found is None and not self._cluster:
            return _host_objection(certificate, host)
        objection = node_objection(found, self._cluster)
        if found is not None and objection is None:
            # A client with a token alone stays with the first cluster that it finds.
            self._cluster = found.cluster
        return objection


def client_tls(files: object, token: str = "", allow_plaintext: bool = False) -> ClientTls | None:
    """Return the TLS for a client's arguments, or None; raise BadConfiguration for wrong ones."""
    if isinstance(files, Credentials):
        return ClientTls(files, token, allow_plaintext)
    if files is not None:
        raise BadConfiguration(f"tls is a {type(files).__name__}; give raft.Credentials(FILE)")
    if token:
        raise BadConfiguration("a token travels under TLS only; name the authorities too")
    return None


def _host_objection(certificate: CertificateFacts, host: str) -> str | None:
    """Judge as a browser does, for authorities that cannot write our names."""
    try:
        if isIPAddress(host) or isIPv6Address(host):
            verify_certificate_ip_address(certificate.parsed, host)
        else:
            verify_certificate_hostname(certificate.parsed, host)
    except (VerificationError, CertificateError, ValueError):
        return f"its certificate names neither a node nor the host {host}"
    return None
