"""Elections: a lock whose holder has a value that all can read and follow."""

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
    """The leader of an election: the token of its term, and the value that it told."""

    token: int
    value: Any


@define(eq=False)
class Election:
    """Candidates lead one after the other, in the order in which they came."""

    _access: Access = field(repr=False)
    _lease: Callable[[], Lease] = field(repr=False)
    name: str

    def lead(self, value: object = None) -> Lock:
        """Return the lock whose holder leads, and shows `value`."""
        return Lock(self._access, self._lease, self.name, options={"value": value})

    def leader(self) -> Deferred[Elected | None]:
        """Fire with the leader, or with None."""
        return self._access.read("holders", self.name).addCallback(_elected)

    def follow(self) -> Succession:
        """Yield the leader or None, now and after each change. It may miss a short term."""
        return Succession(self._access, self.name)


@define(eq=False)
class Succession:
    """The leaders of an election, never an earlier one after a later one."""

    _access: Access
    _name: str
    _mark: int | None = None
    _seen: int = 0

    def repeat(self) -> None:
        """Let the next step tell the present leader, even if that is the same."""
        self._mark = None

    def __aiter__(self) -> Succession:
        return self

    def __anext__(self) -> Deferred[Elected | None]:
        return self._access.run(self._next())

    async def _next(self) -> Elected | None:
        while True:
            answer = await self._access.insist(self._ask)
            mark, _, _, revision = answer
            # A node that is behind answers too, when the time of the question is over.
            if revision >= self._seen and mark != self._mark:
                self._mark, self._seen = mark, revision
                return _elected(answer)

    def _ask(self) -> Deferred[Any]:
        client, query = self._access.client, ["holders", self._name, self._mark, self._seen]
        return client.read(query) if self._mark is None else client.wait(query, anywhere=True)


def _elected(answer: Any) -> Elected | None:
    return Elected(*answer[1][0]) if answer[1] else None
