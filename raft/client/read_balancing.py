"""Load balancing of reads across all members.

A follower can answer a linearizable read too, by asking the leader which index it must have applied
[RULES R8]. So the reads of one reactor turn go to one member, and those of the next turn to the
next. A member that fails a read is skipped for a backoff period, and its reads go to another
member.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

from attrs import evolve
from twisted.internet.defer import CancelledError, Deferred, DeferredList

from raft.batching.batches import AnswerOptions
from raft.batching.request_queues import Hooks, ReadQueue
from raft.client.connections import NodeLink, NodeLinks
from raft.client.route import RetryPauses
from raft.client.search import as_mapping
from raft.errors import RaftError, Timeout
from raft.interfaces import ReadTerms
from raft.transport.endpoints import canonical, is_same

REFRESH_SECONDS: Final = 10.0
"""The interval at which the member list is refreshed during reads, if all members are reachable."""

MISSING_SECONDS: Final = 2.0
"""The refresh interval while a member is unreachable."""

MEMBERS: Final = 32
"""The maximum number of members to which the client stays connected."""

LINEARIZABLE: Final = ReadTerms("linearizable")


class SpreadReadQueue(ReadQueue):
    """Queries that any member may answer."""

    # An attempt gets only this share of the timeout, because a member that is partitioned from the
    # leader would wait while others could answer at once.
    answer_share = 0.4

    def _may_repeat(self, error: RaftError) -> bool:
        return isinstance(error, Timeout) or super()._may_repeat(error)

    def send_over(self, pick: Callable[[], NodeLink | None]) -> list[NodeLink]:
        """Send waiting batches, each over the link that `pick` returns; return the links used.

        It stops when `pick` returns None. The caller must flush the links.
        """
        used: list[NodeLink] = []
        self._settle()
        while not self.returned and self.has_waiting:
            link = pick()
            if link is None:
                break
            if self.send_next(link):
                used.append(link)
        return used


class ReadBalancer:
    """Keeps connections to the members, and gives each of them its share of a queue of reads."""

    def __init__(
        self,
        reactor: Any,
        hooks: Hooks,
        links: NodeLinks,
        addresses: Iterable[str],
        rng: random.Random,
        connect_seconds: float,
        limit_bytes: int,
        run: Callable[[Coroutine[Deferred[Any], Any, None]], Deferred[None]],
        refused: Callable[[NodeLink, RaftError], None],
    ) -> None:
        """Start with `addresses`; the other members are discovered from the nodes that answer."""
        self.queue = SpreadReadQueue(
            limit_bytes, evolve(hooks, refused=self._refused, last_error=lambda: self._last_error)
        )
        self._reactor = reactor
        self._hooks = hooks
        self._seconds = hooks.seconds
        self._links = links
        self._endpoints = list(addresses)
        self._members: list[str] = []
        self._pauses = RetryPauses(rng)
        self._connect_seconds = connect_seconds
        self._run = run
        self._report_refusal = refused
        self._ring: list[NodeLink] = []
        self._backoff_until: dict[NodeLink, float] = {}
        self._last_error: RaftError | None = None
        self._is_refreshing = False
        self._refresh_at = 0.0
        self._timer: Any = None

    def options(self, terms: ReadTerms, indexed: bool) -> AnswerOptions:
        """Return the answer options for a read with `terms` that any member may serve.

        An empty consistency becomes `linearizable`, because a follower would otherwise redirect the
        read.
        """
        if not terms.consistency:
            terms = evolve(terms, consistency="linearizable") if terms.min_index else LINEARIZABLE
        return AnswerOptions(terms, indexed)

    def send(self) -> None:
        """Distribute the queued reads over the connected members, in round-robin order.

        This also refreshes the member list if that is due, and schedules a retry if reads are left
        over.
        """
        queue = self.queue
        if not queue.wanted:
            return
        if not self._is_refreshing and self._seconds() >= self._refresh_at:
            self._is_refreshing = True
            self._run(self._refresh_members())
        for link in queue.send_over(self._pick):
            link.connection.flush()
        if queue.wanted and self._timer is None:
            times = [self._refresh_at, *(self._backoff_until.get(link, 0.0) for link in self._ring)]
            wait = max(0.01, min(times) - self._seconds())
            self._timer = self._reactor.callLater(wait, self._resume)

    def close(self, error: RaftError) -> None:
        """Fail every unanswered read with `error`, and cancel the timer."""
        self.queue.close(error)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _resume(self) -> None:
        self._timer = None
        self._hooks.wake()

    def _pick(self) -> NodeLink | None:
        """Return the next connection in round-robin order that is open and not in backoff."""
        now, ring = self._seconds(), self._ring
        for _ in range(len(ring)):
            link = ring.pop(0)
            if not link.usable:
                self._backoff_until.pop(link, None)
                # Refresh the members soon: this one may come back, and others may have joined.
                self._refresh_at = min(self._refresh_at, now + self._pauses.next())
                continue
            ring.append(link)
            if self._backoff_until.get(link, 0.0) <= now:
                return link
        return None

    def _refused(self, error: RaftError, link: NodeLink) -> None:
        self._last_error = error
        self._report_refusal(link, error)
        self._backoff_until[link] = self._seconds() + self._pauses.next()
        self._hooks.wake()

    # -- Members -----------------------------------------------------------------------------

    async def _refresh_members(self) -> None:
        """Connect to the known members, and refresh the member list from them."""
        try:
            await self._reach_all(self._members or self._endpoints)
            if not self._ring:
                await self._reach_all(self._endpoints)
            members = await self._learn()
            await self._reach_all(self._members)
            self._leave_all_but(members)
        except CancelledError:
            return
        finally:
            self._is_refreshing = False
            self._refresh_at = self._seconds() + self._refresh_interval()
            self._hooks.wake()

    def _refresh_interval(self) -> float:
        usable = sum(link.usable for link in self._ring)
        if not usable:
            return self._pauses.next()
        known = min(MEMBERS, len(self._members or self._endpoints))
        return REFRESH_SECONDS if usable >= known else MISSING_SECONDS

    async def _reach_all(self, addresses: Iterable[str]) -> None:
        known = {canonical(link.address) for link in self._ring if link.usable}
        new = [each for each in addresses if canonical(each) not in known]
        capacity = max(0, MEMBERS - len(known))
        reaching = [Deferred.fromCoroutine(self._reach(address)) for address in new[:capacity]]
        await DeferredList(reaching, consumeErrors=True)

    async def _reach(self, address: str) -> None:
        try:
            link = await self._links.reach(address, self._connect_seconds)
        except RaftError as error:
            self._last_error = error
            return
        if link not in self._ring:
            self._links.held.add(link)
            self._ring.append(link)
            self._hooks.wake()

    async def _learn(self) -> set[str]:
        """Fetch the member list; return the members' ids, or an empty set if no node answers.

        The newest configuration wins, because a removed node may not know that it was removed.
        """
        links = [link for link in self._ring if link.usable]
        asking = [Deferred.fromCoroutine(self._members_by(link)) for link in links]
        answers = [found for good, found in await DeferredList(asking, consumeErrors=True) if good]
        _, members = max(answers, key=lambda each: each[0], default=(0, {}))
        valid = [each for each in members.values() if is_same(each, each)]
        if valid:
            self._members = valid
        return set(members)

    async def _members_by(self, link: NodeLink) -> tuple[int, dict[str, str]]:
        """Return the index of a node's configuration, and its members' addresses by their ids."""
        try:
            answer = await link.request(
                "Status", max(self._connect_seconds, 2 * link.handshake_seconds)
            )
            status: Any = as_mapping(answer["status"])
        except RaftError as error:
            self._last_error = error
            return -1, {}
        members = status.get("members") or ()
        found = {str(each["id"]): str(each.get("client_address") or "") for each in members}
        return (int(status.get("configuration_index") or 0) if found else -1), found

    def _leave_all_but(self, members: set[str]) -> None:
        """Stop using nodes that are not in `members`, because a removed node's state is frozen.

        An empty set means that the members are unknown, and changes nothing.
        """
        gone = [link for link in self._ring if members and link.server not in {"", *members}]
        for link in gone:
            self._ring.remove(link)
            self._links.held.discard(link)
            self._backoff_until.pop(link, None)
