"""The expiry of the certificates with which clients have recently authenticated."""

from __future__ import annotations

from typing import Final

from attrs import Factory, define, frozen

from raft.security.certificates import CertificateFacts

REMEMBERED_SECONDS: Final = 25 * 3600.0
"""A client that connects once a day, such as a backup, stays known."""
IN_USE_SECONDS: Final = 30.0
"""Each open connection is authenticated again within this time."""
MOST_CLIENTS: Final = 64
"""Of more names, those are kept whose certificates expire first."""


@frozen
class _Use:
    certificate: CertificateFacts
    seen_at: float


@define(eq=False)
class ClientExpiry:
    """Keeps, for each client's name, the certificate in use that expires first."""

    _uses: dict[str, _Use] = Factory(dict)

    def note(self, name: str, certificate: CertificateFacts, now: float) -> None:
        """Record that the client `name` has authenticated."""
        known = self._uses.get(name)
        # Several processes may share a name, and only some may have got the renewed certificate.
        is_shared = known is not None and now - known.seen_at < IN_USE_SECONDS
        if known and is_shared and known.certificate.ends_at < certificate.ends_at:
            return
        self._uses[name] = _Use(certificate, now)
        if len(self._uses) > MOST_CLIENTS:
            self._uses = dict(self._recent(now)[:MOST_CLIENTS])

    def certificates(self, now: float) -> dict[str, CertificateFacts]:
        """Return the certificates by name, the earliest expiry first."""
        return {name: use.certificate for name, use in self._recent(now)}

    def _recent(self, now: float) -> list[tuple[str, _Use]]:
        recent = (it for it in self._uses.items() if now - it[1].seen_at < REMEMBERED_SECONDS)
        return sorted(recent, key=lambda it: it[1].certificate.ends_at)
