"""A place in the line of a lock or queue: it is taken once, and never left behind."""

from __future__ import annotations

from typing import Any, Final

from attrs import Factory, define
from twisted.internet.defer import Deferred

from raft.coordination.access import Access
from raft.coordination.deferreds import Slots, shielded, unheard
from raft.coordination.leases import Lease
from raft.errors import LeaseLost
from raft.machines.coordination.checks import PLACE_BYTES

AT_LOCK: Final = ("acquire", "place", "release")
AT_QUEUE: Final = ("take", "given", "leave")
"""The verbs that take a place, ask for it, and remove it."""

MOST_WAITING: Final = 1000
"""The requests of one process that wait in the cluster for one name. A lease may own 4,000."""


@define(eq=False)
class PlaceInLine:
    """One request. Its random id lets the machine recognise a command that is repeated."""

    access: Access
    lease: Lease
    verbs: tuple[str, str, str]
    name: str
    id: bytes = Factory(lambda self: self.access.rng.randbytes(PLACE_BYTES), takes_self=True)
    is_sent: bool = False

    async def take(self, *words: object, is_limited: bool = True) -> Any:
        """Stand in line; return the grant, or None if there is no place (any more).

        If it `is_limited`, it waits in this process while `MOST_WAITING` others wait for the name.
        """
        if not self.lease.id:
            await self.lease.open()
        # A request that has a place already must not wait behind those that have none.
        waits_here = is_limited and not self.is_sent and isinstance(self.name, str)
        try:
            return await self.lease.guard((self._in_turn if waits_here else self._granted)(words))
        except Exception as error:
            if isinstance(error, LeaseLost):
                self.lease.abandon()
            if self.is_sent:
                unheard(self.leave())
            raise

    async def _in_turn(self, words: tuple[object, ...]) -> Any:
        lines, key = self.access.lines, (self.verbs[0], self.name)
        line = lines[key] = lines.get(key) or Slots(MOST_WAITING)
        if (slot := line.take()) is not None:
            await slot
        try:
            if self.verbs is AT_LOCK and line.blocked:
                # A commit of its own would delay the release that it waits for.
                line.blocked.add(self)
                await self.access.linger.wait()
            if self.lease.is_lost:
                raise LeaseLost(f"lease {self.lease.id} has ended")
            return await self._granted(words, line)
        finally:
            line.blocked.discard(self)
            line.give_back()
            if line.is_idle and lines.get(key) is line:
                del lines[key]

    async def _granted(self, words: tuple[object, ...], line: Slots | None = None) -> Any:
        access, seconds = self.access, self.lease.seconds
        command = [self.verbs[0], self.lease.id, self.name, self.id, *words]
        self.is_sent = True
        # In the session, so that it cannot arrive after the command that removes the place.
        # Shielded, for a cancelled write fails as a lost one does, and would be repeated.
        written = await access.insist(
            lambda: shielded(access.client.write_indexed(command, seconds))
        )
        answer, query = written.value, [self.verbs[1], self.name, self.id]
        if answer == 0 and line is not None:
            line.blocked.add(self)
        while answer == 0:
            # The index keeps a node that is behind from calling the place unknown.
            answer = await access.insist(
                lambda: access.express.wait(query, min_index=written.index)
            )
        # The grant may be old news: the lease may have ended since.
        while answer and self.lease.seconds_left <= 0:
            await self.lease.renewed
        return answer

    def leave(self) -> Deferred[Any]:
        """Remove the place; fire with the outcome of the first try.

        If that fails, more follow for as long as the lease lives: the place would block others.
        """
        access, lease = self.access, self.lease

        def write() -> Deferred[Any]:
            # With the timeout of a request, so that both can share a batch.
            return access.write_in_line(
                [self.verbs[2], lease.id, self.name, self.id], lease.seconds
            )

        def go_on(failure: Any) -> Any:
            if not lease.is_lost:
                unheard(access.run(access.insist(write, lambda: not lease.is_lost)))
            return failure

        leaving = write().addErrback(go_on)
        access.linger.flush()
        return shielded(leaving)
