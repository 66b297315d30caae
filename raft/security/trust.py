"""Which certificate authorities a node's certificate comes from, and which ones the node trusts."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from typing import Final

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from raft.security.certificates import CertificateFacts

MOST_AUTHORITIES: Final = 16
"""A longer list is reported as unknown, because it is sent in each health report."""
_NAME_CHARACTERS: Final = 200


class AuthorityName(msgspec.Struct, frozen=True):
    """A CA's subject, and a hash of its key, which is empty if the node lacks its certificate."""

    name: str = ""
    key: str = ""


def signers_of(chain: Sequence[CertificateFacts]) -> tuple[AuthorityName, ...]:
    """Return the CAs above a certificate, its issuer first. Trust in any one of them suffices.

    `chain` begins with the certificate, and has the known CAs above it.
    """
    found = [_named(each) for each in chain[1:] or chain]
    subjects = {each.parsed.subject for each in chain}
    issuers = (each.parsed.issuer for each in chain if each.parsed.issuer not in subjects)
    return _bounded([*found, *(AuthorityName(_shown(each.rfc4514_string())) for each in issuers)])


def names_of(authorities: Sequence[CertificateFacts]) -> tuple[AuthorityName, ...]:
    """Return the names of the CAs that a node trusts."""
    return _bounded([_named(each) for each in authorities])


def _bounded(found: list[AuthorityName]) -> tuple[AuthorityName, ...]:
    distinct = tuple(dict.fromkeys(found))
    return distinct if len(distinct) <= MOST_AUTHORITIES else ()


def _named(certificate: CertificateFacts) -> AuthorityName:
    parsed = certificate.parsed
    try:
        key = parsed.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    except (ValueError, UnsupportedAlgorithm):
        key = parsed.public_bytes(Encoding.DER)
    return AuthorityName(_shown(parsed.subject.rfc4514_string()), sha256(key).hexdigest()[:16])


def _shown(name: str) -> str:
    return (name if name.isprintable() else ascii(name))[:_NAME_CHARACTERS]
