"""The access file: hashed tokens, mappings for certificates of other CAs, and denied names."""

from __future__ import annotations

import hashlib
import hmac
import re
import tomllib
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Final

from attrs import Factory, frozen

from raft.errors import BadConfiguration
from raft.security.certificates import CertificateFacts
from raft.security.names import Principal
from raft.security.private_files import read_guarded
from raft.text_files import decode_text

_HASH: Final = re.compile(r"sha256:[0-9a-f]{64}")
_KEYS: Final = ("denied", "tokens", "names")


def hashed(token: bytes) -> str:
    """Hash a token as the access file stores it. Tokens are random, so a fast hash is enough."""
    return f"sha256:{hashlib.sha256(token).hexdigest()}"


@frozen
class AccessRules:
    """The content of an access file."""

    tokens: tuple[tuple[str, Principal], ...] = ()
    names: Mapping[str, Principal] = Factory(dict)
    denied: frozenset[Principal] = frozenset()

    @cached_property
    def digest(self) -> str:
        """A short hash of the rules, which ignores their order and the file's layout."""
        rules = [
            sorted(f"{at} {it}" for at, it in each) for each in (self.tokens, self.names.items())
        ]
        rules.append(sorted(map(str, self.denied)))
        return hashlib.sha256(repr(rules).encode()).hexdigest()[:16]

    def bearer(self, token_hash: str) -> Principal | None:
        """Return the owner of a token, or None. The hashes are compared in constant time."""
        found = [owner for known, owner in self.tokens if hmac.compare_digest(known, token_hash)]
        return found[0] if found else None

    def holder(self, certificate: CertificateFacts) -> Principal | None:
        """Return the principal of a verified certificate, or None if it maps to none or several.

        The certificate's own `raft://` name is used if it has one. Otherwise its other names are
        looked up in `names`. `denied` is not checked here.
        """
        if certificate.principal is not None:
            return certificate.principal
        found = {self.names[name] for name in certificate.names if name in self.names}
        return found.pop() if len(found) == 1 else None


def read_access(path: str, cluster: str) -> AccessRules:
    """Read the access file. If it is invalid, raise a BadConfiguration that reveals no token."""
    try:
        return _rules(tomllib.loads(decode_text(read_guarded(path, secret=False))), cluster)
    except UnicodeDecodeError:
        raise BadConfiguration(f"{path}: not UTF-8; save the file as UTF-8") from None
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise BadConfiguration(
            f'{path}: not TOML: {error}; put names in quotes, as in "writer/ci" = "sha256:..."'
        ) from None
    except ValueError as error:
        raise BadConfiguration(f"{path}: {error}") from None


def _rules(toml: Mapping[str, object], cluster: str) -> AccessRules:
    # A failed copy can leave an empty file.
    if not toml:
        raise ValueError("the file has no rules; restore them, or write denied = [] for none")
    for key in toml:
        if key not in _KEYS:
            raise ValueError(
                f"{key!r}: there is no such key; the valid keys are denied, [tokens] and [names]"
            )
    denied = toml.get("denied", [])
    if not isinstance(denied, list):
        raise ValueError('denied: expected a list, such as ["writer/old"]')
    names = _table(toml, "names")
    for name in names:
        if not name.startswith(("dns:", "uri:", "ip:")):
            raise ValueError(f"names: {name!r} must begin with dns:, uri: or ip:")
    return AccessRules(
        tuple(_tokens(_table(toml, "tokens"), cluster)),
        {name: Principal.named(cluster, str(owner)) for name, owner in names.items()},
        frozenset(Principal.named(cluster, str(each)) for each in denied),
    )


def _table(toml: Mapping[str, object], name: str) -> dict[str, object]:
    table = toml.get(name, {})
    if not isinstance(table, dict):
        raise ValueError(f"{name}: expected a table; write [{name}]")
    if "denied" in table:
        raise ValueError(f"{name}.denied: move this line above the first table")
    return table


def _tokens(table: Mapping[str, object], cluster: str) -> Iterator[tuple[str, Principal]]:
    seen: set[str] = set()
    for name, given in table.items():
        owner = Principal.named(cluster, name)
        if owner.role == "peer":
            raise ValueError(
                f"tokens: {name} is a node, and nodes cannot use tokens; give it a certificate"
            )
        for each in given if isinstance(given, list) else [given]:
            if not isinstance(each, str) or not _HASH.fullmatch(each):
                raise ValueError(
                    f"tokens: {name} needs the line that `raft certs token` prints, with sha256: "
                    "and 64 digits, not the token itself"
                )
            if each in seen:
                raise ValueError(f"tokens: the hash of {name} appears twice; create another token")
            seen.add(each)
            yield each, owner
