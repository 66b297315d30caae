"""Elections, which are locks whose holder publishes a value that others can read and follow."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define, field, frozen
from twisted.internet.defer import Deferred

from raft.coordination.access import Access
from raft.coordination.leases import Lease
from raft.coordination.locks import Lock


@frozen
class Elected:
    """The leader of an election: the fencing token of its term, and its published value."""

    token: int
    value: Any


@define(eq=False)
class Election:
    """An election, in which candidates lead one at a time, in the order of their arrival."""

    _access: Access = field(repr=False)
    _lease: Callable[[], Lease] = field(repr=False)
    name: str

    def lead(self, value: object = None) -> Lock:
        """Return the lock whose holder is the leader. It publishes `value` while it is held."""
        return Lock(self._access, self._lease, self.name, options={"value": value})

    def leader(self) -> Deferred[Elected | None]:
        """Fire with the leader, or with None."""
        return self._access.read("holders", self.name).addCallback(_elected)

    def follow(self) -> Succession:
        """Yield the leader or None, now and after each change. It may miss a brief leader."""
        return Succession(self._access, self.name)


@define(eq=False)
class Succession:
    """An async iterator of an election's leaders, which never goes back to an earlier one."""

    _access: Access
    _name: str
    _mark: int | None = None
    _seen: int = 0

    def repeat(self) -> None:
        """Make the next step yield the current leader, even if it has not changed."""
        self._mark = None

    def __aiter__(self) -> Succession:
        return self

    def __anext__(self) -> Deferred[Elected | None]:
        return self._access.run(self._next())

    async def _next(self) -> Elected | None:
        while True:
            answer = await self._access.retry(self._ask)
            mark, _, _, revision = answer
            # A lagging node also answers when the request times out, so ignore older revisions.
            if revision >= self._seen and mark != self._mark:
                self._mark, self._seen = mark, revision
                return _elected(answer)

    def _ask(self) -> Deferred[Any]:
        client, query = self._access.client, ["holders", self._name, self._mark, self._seen]
        return client.read(query) if self._mark is None else client.wait(query, anywhere=True)


def _elected(answer: Any) -> Elected | None:
    return Elected(*answer[1][0]) if answer[1] else None
