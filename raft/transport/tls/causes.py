"""Explanations of failed TLS handshakes, with their remedies."""

from __future__ import annotations

import time
from typing import Final

from OpenSSL import SSL

from raft.security.certificates import CertificateFacts, moment

PLAINTEXT: Final = (
    "the connection is plaintext, but this port requires TLS; connect with a certificate"
)
NO_CERTIFICATE: Final = "it presented no certificate"

_NOT_YET: Final = 9
_EXPIRED: Final = 10
_X509: Final = {
    **dict.fromkeys(
        (2, 7, 18, 19, 20, 21),
        "is from an unknown authority; check the file of trusted CAs, and that any intermediate "
        "certificates follow the certificate in its file",
    ),
    26: (
        "is not valid for this purpose; a node needs serverAuth and clientAuth, a client clientAuth"
    ),
}
_REASONS: Final = {
    "peer did not return a certificate": NO_CERTIFICATE,
    "unsupported protocol": "its version of TLS is too old; see tls.minimum",
    "wrong version number": "its response is not TLS; check the port",
    "certificate required": "it requires a certificate, and we have none",
    "unknown ca": "it says that our certificate is from an unknown authority",
    "certificate expired": "it says that our certificate has expired; renew it",
    "bad certificate": "it says that our certificate is bad or not valid yet; compare the clocks",
    "unsupported certificate": "it says that our certificate is not valid for this purpose",
    "protocol version": "it does not speak our version of TLS",
    "internal error": "it does not accept the names in our certificate",
}


def verification_cause(error: int, depth: int, certificate: CertificateFacts) -> str:
    """Explain the error number of OpenSSL about the certificate at `depth` of a chain."""
    which = "the CA of its certificate" if depth else "its certificate"
    clock = f"the local clock says {moment(time.time())}"
    if error == _EXPIRED:
        return f"{which} expired at {moment(certificate.ends_at)}, and {clock}; renew it"
    if error == _NOT_YET:
        return (
            f"{which} is not valid yet, only from {moment(certificate.begins_at)}, "
            f"and {clock}; compare the clocks"
        )
    return "its certificate " + _X509.get(error, f"does not verify (X509 error {error})")


def alert_cause(error: SSL.Error) -> str:
    """Explain an error of OpenSSL, which may be the other side's alert."""
    queue = error.args[0] if error.args and isinstance(error.args[0], list) else []
    # What comes before the word "alert" differs between versions.
    reasons = [str(each[-1]).rpartition("alert ")[2] for each in queue]
    known = [_REASONS[each] for each in reasons if each in _REASONS]
    return known[0] if known else f"TLS failed: {', '.join(reasons) or error}"
