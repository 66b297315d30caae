"""The name in a certificate, `raft://CLUSTER/ROLE/ID`, and the roles.

DNS names are unsuitable, because they ignore case and allow wildcards, and an id may contain dots.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from attrs import frozen

RANKS: Final = {"reader": 1, "writer": 2, "admin": 3, "peer": 3}
"""A role includes those of a lower rank. On the client port, a member counts as an admin."""

_WORD: Final = r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
_URI: Final = re.compile(rf"raft://({_WORD})/({'|'.join(RANKS)})/({_WORD})")


@frozen
class Principal:
    """A node or a client of the cluster with the name `cluster`. As text it is `ROLE/ID`."""

    cluster: str
    role: str
    id: str

    @classmethod
    def named(cls, cluster: str, text: str) -> Principal:
        """Parse `ROLE/ID`; raise a ValueError with advice if it is invalid."""
        found = principal_in([f"raft://{cluster}/{text}"])
        if found is None:
            raise ValueError(
                f"{text[:80]!r} is not a valid name; write ROLE/ID, such as writer/shop, with one "
                f"of the roles {', '.join(RANKS)} and at most 64 letters, digits, '.', '_', '-'"
            )
        return found

    @property
    def uri(self) -> str:
        """The name as the URI that a certificate contains."""
        return f"raft://{self.cluster}/{self}"

    def __str__(self) -> str:
        return f"{self.role}/{self.id}"


def is_word(text: str) -> bool:
    """Return whether `text` is valid as the cluster or the id in a name."""
    return re.fullmatch(_WORD, text) is not None


def principal_in(uris: Iterable[str]) -> Principal | None:
    """Return the principal in a certificate's URIs, or None unless there is exactly one."""
    ours = [uri for uri in uris if uri.lower().startswith("raft:")]
    found = _URI.fullmatch(ours[0]) if len(ours) == 1 else None
    return Principal(*found.groups()) if found else None


def node_rejection_reason(found: Principal | None, cluster: str = "", id: str = "") -> str | None:
    """Return why a certificate's name `found` is not that of node `id` of `cluster`, or None.

    An empty `cluster` or `id` matches any.
    """
    if found is None:
        return (
            "its certificate does not have exactly one name raft://CLUSTER/ROLE/ID, and [names] of "
            "the access file does not map it to one"
        )
    if cluster and found.cluster != cluster:
        return f"its certificate is for the cluster {found.cluster}, not for {cluster}"
    if found.role != "peer":
        return f"its certificate is for the client {found}, not for a node"
    if id and found.id != id:
        return f"its certificate is for {found.id}, not for {id}"
    return None
