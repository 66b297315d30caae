"""The check of a node's certificate name, shared by the Twisted, asyncio and blocking clients."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable

from attrs import define

from raft.security.names import Principal, node_rejection_reason


@define
class NodeCheck:
    """Checks the names of certificates whose signatures OpenSSL has verified.

    A certificate with a raft:// name must be that of a node of the client's cluster, at any host.
    One without such a name must name the dialled host, as in HTTPS.

    Attributes:
        cluster: the expected cluster name, taken from the client's own certificate, or else from
            the first node that it accepted.
    """

    cluster: str = ""

    def rejection_reason(
        self, found: Principal | None, host: str, der: Callable[[], bytes]
    ) -> str | None:
        """Return why the node at `host` is refused, or None; `der` returns its certificate.

        `found` is the certificate's `raft://` name, or None. Accepting such a name sets `cluster`,
        so that later nodes must belong to the same cluster.
        """
        if found is None:
            return _host_rejection_reason(der(), host)
        rejection_reason = node_rejection_reason(found, self.cluster)
        if rejection_reason is None:
            self.cluster = found.cluster
        return rejection_reason


def _host_rejection_reason(der: bytes, host: str) -> str | None:
    # Import lazily: these would slow the start of every command by half, and few clusters need
    # them.
    from cryptography import x509
    from service_identity import CertificateError, VerificationError
    from service_identity import cryptography as identity

    verify: Callable[[x509.Certificate, str], None] = identity.verify_certificate_ip_address
    try:
        name = str(ipaddress.ip_address(host.partition("%")[0]))
    except ValueError:
        verify, name = identity.verify_certificate_hostname, host.removesuffix(".")
    unreadable = (x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)
    try:
        verify(x509.load_der_x509_certificate(der), name)
    except (VerificationError, CertificateError, ValueError, *unreadable):
        return (
            f"its certificate names neither a node nor the host {host}; connect to one of its "
            "names, which `raft certs show` lists"
        )
    return None
