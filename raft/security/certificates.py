"""Reading certificates and keys, and what a certificate says."""

from __future__ import annotations

import os
import time
from typing import Final

from attrs import frozen
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from raft.errors import BadConfiguration
from raft.security.names import Principal, principal_in
from raft.security.private_files import read_guarded

LAST_SHARE: Final = 0.1
"""A certificate ends soon in this last part of its life."""

_UNREADABLE: Final = (
    *(x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType),
    *(ValueError, TypeError),
)


@frozen
class CertificateFacts:
    """One certificate; times are seconds since 1970.

    Attributes:
        parsed: all of it.
        principal: its name `raft://CLUSTER/ROLE/ID`, or None.
        names: all its alternative names, each after `uri:`, `dns:` or `ip:`. Its maker chose
            them, so they may hold any character.
    """

    parsed: x509.Certificate
    principal: Principal | None
    names: tuple[str, ...]
    begins_at: float
    ends_at: float

    @classmethod
    def of(cls, parsed: x509.Certificate) -> CertificateFacts:
        """Read a certificate; names that cannot be parsed count as none."""
        dates = parsed.not_valid_before_utc.timestamp(), parsed.not_valid_after_utc.timestamp()
        try:
            given = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        except _UNREADABLE:
            return cls(parsed, None, (), *dates)
        uris = given.get_values_for_type(x509.UniformResourceIdentifier)
        names = (
            *(f"uri:{each}" for each in uris),
            *(f"dns:{each}" for each in given.get_values_for_type(x509.DNSName)),
            *(f"ip:{each}" for each in given.get_values_for_type(x509.IPAddress)),
        )
        return cls(parsed, principal_in(uris), names, *dates)

    @property
    def hosts(self) -> list[str]:
        """Its DNS names and IP addresses."""
        return [each.partition(":")[2] for each in self.names if not each.startswith("uri:")]

    def ends_soon(self, now: float, share: float = LAST_SHARE) -> bool:
        """Tell whether no more than `share` of its life is left."""
        return self.ends_at - now <= share * (self.ends_at - self.begins_at)


def read_certificates(path: str | os.PathLike[str]) -> list[CertificateFacts]:
    """Return the certificates of a PEM file; raise BadConfiguration if it has none."""
    content = read_guarded(path, secret=False)
    try:
        found = [CertificateFacts.of(each) for each in x509.load_pem_x509_certificates(content)]
    except (ValueError, x509.InvalidVersion) as error:
        raise BadConfiguration(
            f"{path}: no readable certificate; expected PEM, with -----BEGIN CERTIFICATE-----"
        ) from error
    if len(found) < content.count(b"-----BEGIN CERTIFICATE"):
        raise BadConfiguration(f"{path}: a certificate is cut off; copy the file again")
    return found


def read_key(path: str | os.PathLike[str], certificate: CertificateFacts) -> PrivateKeyTypes:
    """Return the key of `certificate` from a PEM file, or raise BadConfiguration."""
    if b"PRIVATE KEY-----" not in read_guarded(path, secret=False):
        raise BadConfiguration(f"{path}: no private key; name the file that has it as the key")
    try:
        key = load_pem_private_key(read_guarded(path, secret=True), None)
        fits = key.public_key() == certificate.parsed.public_key()
    except TypeError:
        raise BadConfiguration(f"{path}: the key has a passphrase; save it without one") from None
    except (ValueError, UnsupportedAlgorithm):
        raise BadConfiguration(f"{path}: the key cannot be read; copy the file again") from None
    if not fits:
        raise BadConfiguration(f"{path}: the key does not fit the certificate; replace both")
    return key


def moment(seconds: float) -> str:
    """Return a time of a certificate for people."""
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(seconds))
