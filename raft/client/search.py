"""Discovery for all clients: which node to ask next, who leads, and when to leave a silent node."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, Generic, TypeVar, cast
from weakref import WeakSet

from raft.client.links import L, Link, Links, Remaining
from raft.client.route import RetryPauses, SearchOrder
from raft.errors import (
    BadConfiguration,
    ConfigurationAbandoned,
    ConfigurationInProgress,
    Diverged,
    ElectionInProgress,
    MachineHeld,
    NodeFailed,
    NotAppended,
    NotApplied,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    PeerRefused,
    RaftError,
    StorageFull,
    Timeout,
    cause_of,
)
from raft.transport.arguments import BadValue, pack_plain, unpack_plain
from raft.transport.attempts import attempt_seconds
from raft.transport.client.failures import NO_ANSWER, connect_timed_out
from raft.transport.endpoints import canonical, is_same, parse_dial
from raft.transport.rejections import IN_NO_CLUSTER

Answer = TypeVar("Answer")
Step = Callable[[L, float], Awaitable[Answer]]
"""A function that sends one request to one node, with a timeout in seconds."""

OF_ITSELF: Final = (Overloaded, StorageFull, ConfigurationInProgress, ConfigurationAbandoned)
"""Errors caused by the leader's own condition, so the same node is retried after a delay."""

MOST_MEMBERS: Final = 32
"""The maximum number of member addresses that a client remembers."""

MEMBERS_SECONDS: Final = 10.0
"""How often a client that is in use asks for the members, which change while its leader stays."""

PROBE_SECONDS: Final = 0.25
"""The silence after which a node with an unanswered request is probed.

After twice this time, the other nodes are asked who the leader is.
"""

MEMBER_SECONDS: Final = 0.05
"""How long a client that knows a forwarding node waits for a member whose address it was not given.

A firewall may drop everything that is sent there. The attempt goes on, and is used if it succeeds.
"""
OUT_OF_REACH_SECONDS: Final = 10.0
"""How long a client remembers that it could not connect to the leader."""
ASK_AGAIN_SECONDS: Final = 0.01
REDIAL_SECONDS: Final = 0.25
"""The minimum interval between two connections that are made to get another node at one address."""
BALANCER_TRIES: Final = 5
"""How many connections to one address a request for a status makes to get a node that serves."""

LAST_ATTEMPT_SECONDS: Final = 0.05
SUSPECT_SECONDS: Final = 2.0
"""The silence after which a follower is abandoned, and a leader's connection is tested."""

_NO_MEMBERS: Final = pack_plain([])
_UNREACHABLE: Final = (NotApplied, PeerRefused, BadConfiguration)
_UNANSWERED: Final = (NotApplied, NodeFailed, OutcomeUnknown, Timeout)


class NodeSearch(Generic[L]):
    """Finds a node that can answer a request.

    Attributes:
        addresses: the addresses that the application gave.
        members: the member addresses that nodes have reported. The list is changed in place.
        route: the state of the search for the leader, which persists between calls.
        pauses: the backoff of that search.
        last_error: the reason why the last step of that search failed.
        reach_leader: the function with which that search connects to a node.
    """

    def __init__(
        self,
        links: Links[L],
        addresses: Iterable[str],
        rng: random.Random,
        connect_seconds: float,
    ) -> None:
        """Begin with `addresses`. A connect or a small request may take `connect_seconds`."""
        self.links = links
        self.addresses = list(addresses)
        self.members: list[str] = []
        self.connect_seconds = connect_seconds
        self.reach_leader: Callable[[str, float], Awaitable[L]] = links.reach
        self.route = self._route(self.addresses)
        self.pauses = RetryPauses(rng)
        self.last_error: RaftError | None = None
        self._rng = rng
        self._has_forwarder = self._has_met_cluster = False
        self._early_links: WeakSet[Link] = WeakSet()
        """The links whose nodes knew no leader, and may have got a cluster id since."""
        self._out_of_reach = "", 0.0
        """The leader's address if it could not be reached, and until when that is assumed."""
        self._redial_at: dict[str, float] = {}

    def share_members(self, other: NodeSearch[L]) -> None:
        """Share one list of discovered members with `other`."""
        self.members = other.members
        self.route = self._route(self.addresses)

    async def leader(self, remaining: Remaining) -> L:
        """Return a link to the leader; raise `Timeout` when no time remains."""

        def may_retry(error: RaftError) -> bool:
            # Another node may accept what one refuses permanently, so only a timeout ends this
            # search.
            self.last_error = error
            return True

        link = await self._walk(
            self.leading, remaining, self.route, self.pauses, may_retry, self.reach_leader
        )
        self.last_error = None
        self.route.new_round()
        self.route.prefer(link.address)
        return link

    def ask(
        self, step: Step[L, Answer], remaining: Remaining, anywhere: bool = False
    ) -> Awaitable[Answer]:
        """Run a read-only `step` on the leader if known, then on other nodes, until one answers.

        With `anywhere`, the first node is drawn at random from the application's addresses.

        Raises:
            Timeout: no time remains. Its cause is the last error.
            Refused: a node refused the request permanently.
        """
        route = self._random_route() if anywhere else self._fresh_route()
        return self._walk(step, remaining, route, RetryPauses(self._rng), _is_unanswered)

    def order(self, step: Step[L, Answer], remaining: Remaining) -> Awaitable[Answer]:
        """Like `ask`, for a `step` that changes the cluster and so must run at most once.

        Another node is tried only if the previous one has definitely not carried out the request.

        Raises:
            RaftError: the errors of `ask`, and those that leave the outcome unknown.
        """
        pauses = RetryPauses(self._rng)
        return self._walk(step, remaining, self._fresh_route(), pauses, _is_for_another)

    def passed_over(self, link: Link, error: Diverged) -> RaftError:
        """Return the error with which an `order` goes on to other nodes, if any are known.

        A node that has diverged still accepts connections, and is often the first address.
        """
        return NotAppended(cause_of(error)) if self.others(link) else error

    def may_be_balanced(self, link: Link) -> bool:
        """Return whether a load balancer or DNS may give the next connection to another node."""
        is_shared = link.relays or parse_dial(link.address).has_host_name
        return is_shared and not any(is_same(link.address, each) for each in self.members)

    def refused(self, link: L, error: RaftError) -> None:
        """Leave `link` if its node cannot serve; retire it if its address may lead to others."""
        if not isinstance(error, NotApplied | NodeFailed) or isinstance(error, OF_ITSELF):
            return
        self.links.leave(link)
        is_redirect = isinstance(error, NotLeader) and bool(error.leader)
        if is_redirect or not self.may_be_balanced(link):
            return
        if (now := self.links.seconds()) >= self._redial_at.get(link.address, now):
            self._redial_at[link.address] = now + REDIAL_SECONDS
            self.links.retire(link)

    async def require_answer(self, link: Link, seconds: float) -> None:
        """Test `link` before a request that may take long, or that cannot be repeated.

        Raises:
            NotAppended: the node is silent, or a proxy has lost the connection.
        """
        try:
            await self.small(link, "Leader", seconds)
        except (Timeout, NotAppended) as error:
            raise NotAppended(cause_of(error)) from None
        except RaftError:
            return

    async def anywhere(self, remaining: Remaining) -> L:
        """Return a link to a randomly chosen node that knows a leader."""

        async def step(link: L, seconds: float) -> L:
            await self.leader_of(link, seconds)
            return link

        return await self.ask(step, remaining, anywhere=True)

    def small(
        self, link: Link, name: str, seconds: float, **arguments: Any
    ) -> Awaitable[dict[str, Any]]:
        """Send a request that any node answers immediately, with a short timeout."""
        short_seconds = max(self.connect_seconds, 2 * link.handshake_seconds)
        return link.request(name, min(seconds, short_seconds), **arguments)

    async def reach(self, address: str, remaining: Remaining) -> L:
        """Return a link to the node at `address`, for which no other node can stand in.

        A further attempt starts beside a slow one, which a load balancer may have sent to a node
        that hangs.
        """
        seconds = min(max(remaining(), 0.001), attempt_seconds(0, self.connect_seconds))
        deadline, left = self.links.seconds() + seconds, seconds
        while left > 0:
            wait = min(left, self.connect_seconds)
            try:
                return await self.links.reach(address, wait)
            except NotAppended as error:
                if NO_ANSWER not in str(error):
                    raise
            left = min(left - wait, deadline - self.links.seconds())
        raise connect_timed_out(address, seconds)

    def _dial_seconds(self, address: str, seconds: float) -> float:
        """Return how long to wait for a connection to `address` before trying another node."""
        if self._has_forwarder and not any(is_same(address, each) for each in self.addresses):
            seconds = min(seconds, MEMBER_SECONDS)
        return min(seconds, self.connect_seconds)

    async def leader_of(self, link: Link, seconds: float) -> tuple[str, str]:
        """Ask a node for the leader's id and address, and update the member list from its answer.

        This also sets `link.leads`.

        Raises:
            ElectionInProgress, NotLeader: the node knows no leader. `NotLeader` means that it was
                removed from the cluster.
        """
        return self._leader_in(await self.small(link, "Leader", seconds), link)

    def learn_from(self, answer: dict[str, Any]) -> None:
        """Update the member list from an answer to `Leader`."""
        # A node without a leader may have been cut off before the last change.
        if answer.get("members") and (answer.get("leader") or not self.members):
            self._learn(answer["members"])

    def _leader_in(self, answer: dict[str, Any], link: Link) -> tuple[str, str]:
        leader, address = answer["leader"], answer["address"]
        self._has_forwarder |= bool(answer.get("forwards"))
        self.learn_from(answer)
        # Also treat the node as the leader if it may forward requests to a leader whose address is
        # unknown or unreachable.
        link.leads = bool(leader) and (
            not address
            or leader == link.server
            or is_same(address, link.address)
            or (bool(answer.get("forwards")) and self._is_out_of_reach(address))
        )
        self._has_met_cluster |= not link.lacks_cluster_id
        if not leader:
            self._early_links.add(link)
            if answer.get("members") == _NO_MEMBERS:
                raise ElectionInProgress(f"{link.server} {IN_NO_CLUSTER}")
            raise NotLeader(None, address) if address else ElectionInProgress()
        if link.lacks_cluster_id and (self._has_met_cluster or link in self._early_links):
            # Only another handshake shows to which cluster this leader belongs.
            self.links.retire(cast("L", link))
            raise ElectionInProgress
        return leader, address

    def _is_out_of_reach(self, address: str) -> bool:
        known, until = self._out_of_reach
        return known == address and self.links.seconds() < until

    async def leading(self, link: L, seconds: float) -> L:
        """Return `link` if its node leads, or raise `NotLeader` with the leader's address.

        A node that forwards requests to an unreachable leader counts as leading too. If the node
        knows no leader, this raises as `leader_of` does.
        """
        links, began = self.links, self.links.seconds()
        wait = min(
            max(PROBE_SECONDS, 3 * link.handshake_seconds), self.connect_seconds, seconds / 3
        )
        while True:
            answer = await self.small(link, "Leader", max(began + seconds - links.seconds(), 0.001))
            leader, address = self._leader_in(answer, link)
            if link.leads:
                return link
            if not answer.get("forwards") or await self._can_reach(address, wait):
                raise NotLeader(leader, address)
            # A leader that has just died refuses too, so wait as long as a failover takes.
            if links.seconds() - began >= min(wait, PROBE_SECONDS) * 0.99:
                self._out_of_reach = address, links.seconds() + OUT_OF_REACH_SECONDS
                link.leads = True
                return link
            await links.sleep(ASK_AGAIN_SECONDS)

    async def _can_reach(self, address: str, seconds: float) -> bool:
        try:
            await self.links.reach(address, seconds)
        except _UNREACHABLE:
            return False
        return True

    def others(self, link: Link) -> list[str]:
        """Return the known addresses of all nodes except the one behind `link`."""
        known = {canonical(each): each for each in [*self.members, *self.addresses]}
        known.pop(canonical(link.address), None)
        return list(known.values())

    async def replaces(
        self, address: str, silent: Link, silent_seconds: float, seconds: float
    ) -> bool:
        """Ask the node at `address` who leads; return whether to abandon the `silent` link.

        A node that is busy with a slow call is as silent as a dead one, and retrying its requests
        would multiply its work. So a leader is abandoned only when another leader is known, and a
        follower is not abandoned while it is known to be running a query.
        """
        try:
            link = await self.links.reach(address, self._dial_seconds(address, seconds))
            answer = await self.small(link, "Leader", seconds)
            leader, _ = self._leader_in(answer, link)
        except RaftError:
            return False
        if silent.server in _listed(answer.get("querying")):
            return False
        return leader != silent.server and (silent.leads or silent_seconds >= SUSPECT_SECONDS)

    def _learn(self, packed: bytes) -> None:
        if listed := _listed(packed):
            self.members[:] = [each for each in listed if self._may_dial(each)]

    def _may_dial(self, address: object) -> bool:
        if not isinstance(address, str):
            return False
        try:
            self.links.check(address)
        except BadConfiguration:
            return False
        return True

    async def _walk(
        self,
        step: Step[L, Answer],
        remaining: Remaining,
        route: SearchOrder,
        pauses: RetryPauses,
        may_retry: Callable[[RaftError], bool],
        reach: Callable[[str, float], Awaitable[L]] | None = None,
    ) -> Answer:
        """Run `step` on one node after another, until it succeeds or fails with a final error."""
        last: RaftError | None = None
        has_reason = False
        unreachable: dict[str, RaftError] = {}
        refused: dict[str, RaftError] = {}
        reach = reach or self.links.reach
        while True:
            address = next(filter(self.links.has_arrived, unreachable), None) or route.next()
            pause = 0.0 if address else pauses.next()
            seconds = remaining()
            # The timeout of an attempt with no time to finish would hide the real cause.
            if seconds <= pause + (LAST_ATTEMPT_SECONDS if unreachable and last else 0.0):
                raise Timeout.because(last)
            if address is None:
                route.new_round()
                has_reason = False
                await self.links.sleep(pause)
                continue
            try:
                link = await reach(address, self._dial_seconds(address, seconds))
            except _UNREACHABLE as error:
                # Keep this round's first error, which explains more than a node that is down.
                if not has_reason or not isinstance(error, NotAppended):
                    self.last_error = last = error
                has_reason, unreachable[address] = True, error
                continue
            unreachable.pop(address, None)
            self._has_forwarder |= link.relays
            try:
                return await step(link, max(remaining(), 0.001))
            except RaftError as error:
                if not may_retry(error):
                    raise
                last = last if last and _was_cut_short(seconds, remaining) else error
                has_reason, refused[address] = True, error
                self.refused(link, error)
                if isinstance(error, NotLeader) and error.address:
                    link.leads = has_reason = False
                    route.hint(error.address)
                    if (failure := _obstacle_at(error.address, unreachable, refused)) is not None:
                        self.last_error = last = failure
                        has_reason = True

    def _route(self, addresses: Iterable[str]) -> SearchOrder:
        return SearchOrder(addresses, canonical, self.members)

    def _fresh_route(self) -> SearchOrder:
        route, kept = self._route(self.addresses), self.links.kept
        if kept is not None:
            route.hint(kept.address)
        return route

    def _random_route(self) -> SearchOrder:
        addresses, kept = self._rng.sample(self.addresses, len(self.addresses)), self.links.kept
        return self._route(addresses if kept is None else [*addresses, kept.address])


def _was_cut_short(seconds: float, remaining: Remaining) -> bool:
    """Return whether an attempt that began with `seconds` left has only run out of time."""
    return seconds <= LAST_ATTEMPT_SECONDS and remaining() <= 0


def _obstacle_at(
    leader: str, unreachable: dict[str, RaftError], refused: dict[str, RaftError]
) -> RaftError | None:
    """Return why the leader is unreachable or refuses, which explains more than a redirect."""
    unable = {each: error for each, error in refused.items() if _is_unable(error)}
    found = [error for each, error in (unable | unreachable).items() if is_same(each, leader)]
    return found[-1] if found else None


def _is_unable(error: RaftError) -> bool:
    """Return whether a node has refused for its own condition, perhaps until a timeout."""
    return any(isinstance(each, (MachineHeld, *OF_ITSELF)) for each in (error, error.__cause__))


def is_best_at(address: str, status: dict[str, Any]) -> bool:
    """Return whether no other node at `address` can tell more than the one with `status`.

    Behind a load balancer, a node without a leader may be the only one that does not serve.
    """
    members = (each for each in status.get("members") or () if isinstance(each, dict))
    return bool(status.get("leader")) or any(
        is_same(address, str(each.get("client_address"))) for each in members
    )


def as_mapping(packed: bytes) -> dict[str, object]:
    """Decode the mapping in a node's response.

    Raises:
        NotAppended: the response is malformed, so the caller should try another node.
    """
    try:
        value = unpack_plain(packed)
    except BadValue as error:
        raise NotAppended(f"the response is malformed: {error}") from error
    if not isinstance(value, dict):
        raise NotAppended("the response is malformed: it is not a map")
    return value


def _listed(packed: bytes | None) -> list[Any]:
    """Decode a list of members in a response; return [] if it is missing or malformed."""
    try:
        items = unpack_plain(packed) if packed else None
    except BadValue:
        return []
    return items[:MOST_MEMBERS] if isinstance(items, list) else []


def _is_unanswered(error: RaftError) -> bool:
    return isinstance(error, _UNANSWERED)


def _is_for_another(error: RaftError) -> bool:
    return isinstance(error, NotApplied) and not isinstance(error, OF_ITSELF)
