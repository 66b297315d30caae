"""The client side of waiting queries, which all use one node until that node fails.

Waiting queries do not count as unanswered requests of their connection, because silence is normal
while they wait.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from raft.client.connections import NodeLink, NodeLinks
from raft.errors import NodeFailed, NotApplied, Overloaded, RaftError, Refused, Timeout
from raft.interfaces import ReadTerms

PAUSE_SECONDS: Final = 0.1
"""The minimum interval between two searches for a node."""

POLL_SECONDS: Final = 1.0
"""How long the client delays a query if its node does not support waiting queries."""

FIND_SECONDS: Final = 3.0

WaitingQuery = tuple[bytes, float, int, float | None]
"""An encoded query, its deadline, the index that the state must have applied, and the time at which
it has first failed after that deadline."""


def _only(results: list[Any]) -> Any:
    if isinstance(results[0], RaftError):
        raise results[0]
    return results[0]


def _count_down(result: Any, link: NodeLink) -> Any:
    link.waiting -= 1
    return result


@define(eq=False)
class QueryWaiter:
    """Sends waiting queries to one node, and moves them to another node if it fails.

    Attributes:
        find: searches for a node, and keeps the link to it open.
        run: runs a coroutine that is cancelled when the client is closed.
        closed: returns the error for new calls if the client is closed, and otherwise None.
        watch: starts the probes that detect a hung node.
        grace_seconds: how long a query that has failed after its deadline may move between nodes.
    """

    reactor: Any
    links: NodeLinks
    find: Callable[[], Deferred[NodeLink]]
    run: Callable[[Coroutine[Deferred[Any], Any, Any]], Deferred[Any]]
    closed: Callable[[], RaftError | None]
    watch: Callable[[], None]
    grace_seconds: float
    _link: NodeLink | None = None
    _searched_at: float = -math.inf
    _seekers: list[Deferred[NodeLink]] = Factory(list)

    def wait(self, request: WaitingQuery) -> Deferred[Any]:
        """Send a waiting query, first finding a node if necessary, and fire with its answer.

        If the node fails, the query moves to another, which answers at once if the deadline has
        passed. This is not a coroutine, because thousands of queries may wait.
        """
        link = self._link
        if (closed := self.closed()) is not None:
            return fail(closed)
        if link is None or not link.usable:
            return self._next_link().addCallback(self._ask, request)
        return self._ask(link, request)

    def _ask(self, link: NodeLink, request: WaitingQuery) -> Deferred[Any]:
        query, deadline, min_index, _ = request
        timeout_ms = max(0, int((deadline - self.reactor.seconds()) * 1000))
        asked = link.connection.wait(query, timeout_ms, min_index)
        link.waiting += 1
        self.watch()
        asked.addBoth(_count_down, link)
        return asked.addCallbacks(_only, self._failed, errbackArgs=(link, request))

    def _failed(self, failure: Failure, link: NodeLink, request: WaitingQuery) -> Any:
        if failure.type is Refused and self.closed() is None:
            return self.run(self._poll(link, *request[:3]))
        if failure.check(Overloaded) or not failure.check(NotApplied, NodeFailed, Timeout):
            return failure
        self._leave(link)
        query, deadline, min_index, failed_at = request
        now = self.reactor.seconds()
        if failed_at is None:
            return self.wait((query, deadline, min_index, now if now >= deadline else None))
        # A first `Timeout` may mean a silent node. A second one means that `min_index` is too high.
        if failure.check(Timeout) or now >= failed_at + self.grace_seconds:
            raise Timeout.because(failure.value)
        return self.wait(request)

    async def _poll(self, link: NodeLink, query: bytes, deadline: float, min_index: int) -> Any:
        await deferLater(self.reactor, max(0, min(deadline - self.reactor.seconds(), POLL_SECONDS)))
        terms, timeout_ms = ReadTerms("local", min_index), int(FIND_SECONDS * 1000)
        return _only(await link.connection.read_batch([query], timeout_ms, terms))

    def prefer(self, link: NodeLink | None) -> None:
        """Send further queries over `link`, if it is usable."""
        if link is not None and link is not self._link and link.usable:
            if self._link is not None:
                self._leave(self._link)
            self._link = link
            self.links.held.add(link)

    def _leave(self, link: NodeLink) -> None:
        if link is self._link:
            self._link = None
            self.links.held.discard(link)

    def _next_link(self) -> Deferred[NodeLink]:
        """Fire with a link to a node. All queries share a single search."""
        seeker: Deferred[NodeLink] = Deferred()
        self._seekers.append(seeker)
        if len(self._seekers) == 1:
            self.run(self._seek()).addBoth(self._found)
        return seeker

    async def _seek(self) -> NodeLink:
        if (seconds := self._searched_at + PAUSE_SECONDS - self.reactor.seconds()) > 0:
            await deferLater(self.reactor, seconds)
        try:
            self._link = await self.find()
        finally:
            self._searched_at = self.reactor.seconds()
        return self._link

    def _found(self, result: NodeLink | Failure) -> None:
        seekers, self._seekers = self._seekers, []
        for seeker in seekers:
            if not seeker.called:
                seeker.callback(result)
