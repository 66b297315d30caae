"""The next node to try, and the pause before it: endpoints in turn, hints first."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from raft.errors import BadConfiguration, NotFound, PeerRefused

HOPS: Final = 8
"""The most hints that are followed in one round; then the next endpoint is asked."""

LEARNED: Final = 16
"""The most addresses that are remembered beside the client's list."""


class RetryPauses:
    """Pauses with full jitter: drawn from [0, base * 2**n), at most from [0, cap), in seconds."""

    def __init__(
        self, rng: random.Random, base_seconds: float = 0.0125, cap_seconds: float = 0.25
    ) -> None:
        """Start with the shortest pause, which is about as long as a handover."""
        self._rng = rng
        self._base_seconds = base_seconds
        self._cap_seconds = cap_seconds
        self._count = 0

    def next(self) -> float:
        """Return the next pause, in seconds."""
        longest = min(self._cap_seconds, self._base_seconds * 2.0**self._count)
        self._count = min(self._count + 1, 30)
        return self._rng.uniform(0.0, longest)

    def reset(self) -> None:
        """Begin with the shortest pause again."""
        self._count = 0


class Route:
    """The way to the leader, in rounds: each address is tried at most once in a round.

    Hints are followed before the endpoints, and an address that was only ever a hint is tried
    after them. A hint that leads back to an address of this round is stale, and ignored:
    two nodes that each take the other for the leader cost two questions, not a loop.
    """

    def __init__(
        self, endpoints: Iterable[str], canonical: Callable[[str], str], members: Sequence[str] = ()
    ) -> None:
        """Know `endpoints`, to be tried in their order, and last `members`, which may change."""
        self._members = members
        self._endpoints = list(dict.fromkeys(endpoints))
        self._learned: dict[str, str] = {}
        self._canonical = canonical
        self._visited: set[str] = set()
        self._hint = ""
        self._hops = 0

    def next(self) -> str | None:
        """Return the next address, or None if the round is over."""
        hint, self._hint = self._hint, ""
        for address in [hint, *self._endpoints, *self._learned.values(), *self._members]:
            if address and self._visit(address):
                return address
        return None

    def new_round(self) -> None:
        """Begin again: every address may be tried again."""
        self._visited.clear()
        self._hops = 0

    def visited(self, address: str) -> None:
        """Do not try `address` again in this round."""
        self._visited.add(self._canonical(address))

    def hint(self, address: str) -> None:
        """Try `address` next, unless this round has tried it; drop a text that is no address."""
        try:
            key = self._canonical(address)
        except BadConfiguration:
            return
        if self._hops >= HOPS:
            return
        self._hops += 1
        self._hint = address
        self._learned.pop(key, None)
        self._learned[key] = address
        if len(self._learned) > LEARNED:
            del self._learned[next(iter(self._learned))]

    def prefer(self, address: str) -> None:
        """Ask `address` first in later rounds: it has worked."""
        if address in self._endpoints:
            self._endpoints.remove(address)
            self._endpoints.insert(0, address)

    def _visit(self, address: str) -> bool:
        key = self._canonical(address)
        if key in self._visited:
            return False
        self._visited.add(key)
        return True


class FoundCluster:
    """The cluster that a client found first, and stays with."""

    def __init__(self) -> None:
        """Know none yet."""
        self._found = ""
        # Whether the cluster was recovered, and when, if it says so.
        self._session_keeper = False, 0

    def meet(self, theirs: str, recovered_at: int) -> bool:
        """Take a node's cluster id; return whether the client moves on to a recovered cluster.

        Raises:
            PeerRefused: the node belongs to another cluster, or was left behind.
        """
        # A node that belongs to no cluster yet has no id.
        if not theirs or theirs == self._found:
            return False
        life = "+" in theirs, recovered_at
        if reason := self._rejection_reason(theirs, life):
            raise PeerRefused(reason)
        before, self._found, self._session_keeper = self._found, theirs, life
        return bool(before)

    def _rejection_reason(self, theirs: str, life: tuple[bool, int]) -> str:
        found = self._found
        if not found:
            return ""
        if theirs.partition("+")[0] != found.partition("+")[0]:
            return (
                f"the node belongs to cluster {theirs}, and this client found {found} before; make "
                "a new client for another cluster"
            )
        if life < self._session_keeper:
            return (
                f"the node was left behind in {theirs}, when the cluster was recovered as {found}"
            )
        return ""


def client_address(server: str, status: dict[str, object]) -> str:
    """Return the client address of the member `server` in a node's status.

    Raises:
        NotFound: there is no such member, or none with an address.
    """
    members = status.get("members")
    known = [each for each in members if isinstance(each, dict)] if members else []  # type: ignore[attr-defined]
    for member in known:
        if member.get("id") == server and member.get("client_address"):
            return str(member["client_address"])
    names = ", ".join(str(member.get("id")) for member in known) or "none"
    raise NotFound(f"no member {server!r} with a client address; members are {names}")
