"""Loading of credential files, and creation of OpenSSL contexts from them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Any, Final

from attrs import frozen
from OpenSSL import SSL, crypto

from raft.errors import BadConfiguration
from raft.security.certificates import CertificateFacts, read_certificates, read_key
from raft.security.credentials import Credentials
from raft.security.pem import checked_authorities
from raft.transport.tls.causes import alert_cause
from raft.transport.tls.session import TlsSession

_VERSIONS: Final = {"1.2": SSL.TLS1_2_VERSION, "1.3": SSL.TLS1_3_VERSION}
_OLD_CIPHERS: Final = b"ECDHE+AESGCM:ECDHE+CHACHA20"


@frozen(repr=False)
class LoadedCredentials:
    """The parsed contents of the files of `Credentials`. `path` is the certificate's file."""

    path: str
    chain: list[CertificateFacts]
    key: Any
    authorities: list[CertificateFacts]

    @classmethod
    def read(cls, files: Credentials) -> LoadedCredentials:
        """Read all files; raise a BadConfiguration that names the file if one is invalid."""
        chain = read_certificates(files.certificate) if files.certificate else []
        key = read_key(files.key_file, chain) if chain else None
        authorities = read_certificates(checked_authorities(files.authorities_file))
        return cls(files.certificate, chain, key, authorities)

    def context(self, more: Iterable[CertificateFacts] = (), minimum: str = "1.3") -> SSL.Context:
        """Return a context that trusts the configured CAs and `more`, but no system root."""
        context = SSL.Context(SSL.TLS_METHOD)
        context.set_min_proto_version(_VERSIONS[minimum])
        context.set_cipher_list(_OLD_CIPHERS)
        # A session that is resumed would skip the checks of its certificate.
        context.set_options(SSL.OP_NO_TICKET | SSL.OP_NO_RENEGOTIATION | SSL.OP_NO_COMPRESSION)
        context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
        context.set_session_id(b"raft")
        context.set_mode(SSL.MODE_RELEASE_BUFFERS)
        store: Any = context.get_cert_store()
        # Trust an intermediate CA in the file without its root, which may sign far more.
        store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
        try:
            for root in (*self.authorities, *more):
                store.add_cert(crypto.X509.from_cryptography(root.parsed))
            if self.chain:
                context.use_certificate(self.chain[0].parsed)
                context.use_privatekey(self.key)
            for intermediate in self.chain[1:]:
                context.add_extra_chain_cert(intermediate.parsed)
        except (SSL.Error, crypto.Error, TypeError) as error:
            raise BadConfiguration(
                f"{self.path}: OpenSSL cannot use the certificate, its key or the trusted CAs: "
                f"{error}"
            ) from error
        return context

    def proven_chain(self) -> list[CertificateFacts]:
        """Verify the certificate by an in-memory handshake; return its chain up to a trusted CA.

        Raises:
            BadConfiguration: a node that trusts the same CAs would reject this certificate.
        """
        context = self.context()
        sides = TlsSession(context), TlsSession(context)
        speaks, hears = (side.serverConnectionForTLS(None) for side in sides)
        speaks.set_connect_state()
        hears.set_accept_state()
        try:
            for _ in range(6):
                with contextlib.suppress(SSL.WantReadError):
                    speaks.do_handshake()
                with contextlib.suppress(SSL.WantReadError):
                    hears.bio_write(speaks.bio_read(1 << 20))
                speaks, hears = hears, speaks
        except SSL.Error as error:
            cause = sides[0].refusal or sides[1].refusal or alert_cause(error)
            raise BadConfiguration(f"{self.path}: others would refuse this node: {cause}") from None
        return sides[0].chain
