"""The order in which a client tries nodes, the backoff between rounds, and cluster pinning."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from raft.errors import BadConfiguration, NotFound, PeerRefused
from raft.transport.client.history import History

HOPS: Final = 8
"""The maximum number of redirects that are followed in one round."""

LEARNED: Final = 16
"""The maximum number of addresses from redirects that are remembered."""


class RetryPauses:
    """Exponential backoff with full jitter: delay n is drawn from [0, min(cap, base * 2**n))."""

    def __init__(
        self, rng: random.Random, base_seconds: float = 0.0125, cap_seconds: float = 0.25
    ) -> None:
        """Start with the shortest delay, which is about the duration of a leadership transfer."""
        self._rng = rng
        self._base_seconds = base_seconds
        self._cap_seconds = cap_seconds
        self._count = 0

    def next(self) -> float:
        """Return the next delay, in seconds."""
        longest = min(self._cap_seconds, self._base_seconds * 2.0**self._count)
        self._count = min(self._count + 1, 30)
        return self._rng.uniform(0.0, longest)

    def reset(self) -> None:
        """Start again from the shortest delay."""
        self._count = 0


class SearchOrder:
    """The order of addresses in the search for the leader. Each is tried at most once per round.

    A *hint*, the address in a redirect, is tried next. Then come the endpoints, and then the
    addresses that are known only from earlier hints. A hint to an address that this round has
    already tried is stale and is ignored, so two nodes that each take the other for the leader cost
    two requests instead of causing a loop.
    """

    def __init__(
        self, endpoints: Iterable[str], canonical: Callable[[str], str], members: Sequence[str] = ()
    ) -> None:
        """Try `endpoints` in order, and `members` last. The caller may change `members` later."""
        self._members = members
        self._endpoints = list(dict.fromkeys(endpoints))
        self._learned: dict[str, str] = {}
        self._canonical = canonical
        self._visited: set[str] = set()
        self._hint = ""
        self._hops = 0

    def next(self) -> str | None:
        """Return the next address, or None if the round is over."""
        hint = self._hint
        self._hint = ""
        for address in [hint, *self._endpoints, *self._learned.values(), *self._members]:
            if address and self._visit(address):
                return address
        return None

    def new_round(self) -> None:
        """Start a new round, in which every address may be tried again."""
        self._visited.clear()
        self._hops = 0

    def visited(self, address: str) -> None:
        """Do not try `address` again in this round."""
        self._visited.add(self._canonical(address))

    def hint(self, address: str) -> None:
        """Try `address` next, unless it is invalid or this round has already tried it.

        The address is also remembered for later rounds. After `HOPS` hints in one round, further
        ones are ignored.
        """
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
        """Move the endpoint `address`, which has worked, to the front for later rounds.

        An address that is not one of the endpoints is ignored.
        """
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
    """The id of the cluster that a client found first, against which it checks other nodes."""

    def __init__(self) -> None:
        """Start without a cluster."""
        self.history = History()
        self._found = ""
        # Whether the cluster was recovered, and the time of the recovery if the node reported it.
        self._generation = False, 0

    def meet(self, theirs: str, recovered_at: int) -> bool:
        """Check a node's cluster id; return whether the client switches to a recovered cluster.

        The first id that is seen is remembered, and returns False. An empty id is always accepted.

        Raises:
            PeerRefused: the node belongs to another cluster, or missed a recovery of this one.
        """
        # A node that belongs to no cluster yet has no id.
        if not theirs or theirs == self._found:
            return False
        generation = "+" in theirs, recovered_at
        if reason := self._rejection_reason(theirs, generation):
            raise PeerRefused(reason)
        before = self._found
        self._found = theirs
        self._generation = generation
        return bool(before)

    def _rejection_reason(self, theirs: str, generation: tuple[bool, int]) -> str:
        found = self._found
        if not found:
            return ""
        if theirs.partition("+")[0] != found.partition("+")[0]:
            return (
                f"the node belongs to cluster {theirs}, and this client found {found} before; make "
                "a new client for another cluster"
            )
        if generation < self._generation:
            return (
                f"the node was left behind in {theirs}, when the cluster was recovered as {found}"
            )
        return ""


def client_address(server: str, status: dict[str, object]) -> str:
    """Return the client address of the member `server` in a node's status.

    Raises:
        NotFound: there is no such member, or it has no client address.
    """
    members = status.get("members")
    known = [each for each in members if isinstance(each, dict)] if members else []  # type: ignore[attr-defined]
    for member in known:
        if member.get("id") == server and member.get("client_address"):
            return str(member["client_address"])
    names = ", ".join(str(member.get("id")) for member in known) or "none"
    raise NotFound(f"no member {server!r} with a client address; members are {names}")
