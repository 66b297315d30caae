"""A request that waits for a lock or a queue item. It is queued once, and always cleaned up."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.defer import Deferred

from raft.coordination.access import Access
from raft.coordination.deferreds import Slots, shielded, unheard
from raft.coordination.leases import Lease
from raft.coordination.machine.checks import PLACE_BYTES
from raft.errors import LeaseLost

AT_LOCK: Final = ("acquire", "place", "release")
AT_QUEUE: Final = ("take", "given", "leave")
"""The verbs that enqueue a request, query its state, and withdraw it."""

MOST_WAITING: Final = 1000
"""The most requests of one process that wait in the cluster per name. A lease may own 4,000."""


@define(eq=False)
class WaitingRequest:
    """One request for a lock or a queue item, from the client's side.

    Its random id lets the state machine recognise a retried command. `verbs` is `AT_LOCK` or
    `AT_QUEUE`.
    """

    access: Access
    lease: Lease
    verbs: tuple[str, str, str]
    name: str
    id: bytes = Factory(lambda self: self.access.rng.randbytes(PLACE_BYTES), takes_self=True)
    is_sent: bool = False

    async def take(self, *words: object, is_limited: bool = True) -> Any:
        """Queue the request in the cluster, and wait for the lock's token or the item's delivery.

        Returns None if the request is not or no longer queued. `words` are the command's further
        arguments. The lease is opened if necessary, and the request is withdrawn on any error.

        With `is_limited`, the request is held in this process while `MOST_WAITING` others are
        waiting in the cluster for the same name.
        """
        if not self.lease.id:
            await self.lease.open()
        # A request that is already in the cluster must not wait behind those that are not.
        waits_here = is_limited and not self.is_sent and isinstance(self.name, str)
        try:
            return await self.lease._guard((self._in_turn if waits_here else self._granted)(words))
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
                # Delay this request, because a separate commit would delay the release that it
                # awaits.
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
        # The write uses the session, so that it cannot arrive after the command that withdraws the
        # request. It is shielded, because a cancelled write fails like a lost one and would be
        # retried.
        written = await access.retry(
            lambda: shielded(access.client.write_indexed(command, seconds))
        )
        answer, query = written.value, [self.verbs[1], self.name, self.id]
        if answer == 0 and line is not None:
            line.blocked.add(self)
        while answer == 0:
            # `min_index` keeps a lagging node from answering that the request is unknown.
            answer = await access.retry(lambda: access.express.wait(query, min_index=written.index))
        # The grant may be stale, so wait until the lease is known to be valid.
        while answer and self.lease.seconds_left <= 0:
            await self.lease.renewed
        return answer

    def leave(self) -> Deferred[Any]:
        """Withdraw the request, which releases its lock or returns its item if it was granted.

        Fires with the outcome of the first attempt to write that command.

        If that attempt fails, it is retried for as long as the lease lives, because the request
        would otherwise block others.
        """
        access, lease = self.access, self.lease

        def write() -> Deferred[Any]:
            # Use the same timeout as lock requests, so that both can share a batch.
            return access.write_in_line(
                [self.verbs[2], lease.id, self.name, self.id], lease.seconds
            )

        leaving = self.release_with(write)
        access.linger.flush()
        return shielded(leaving)

    def release_with(self, write: Callable[[], Deferred[Any]]) -> Deferred[Any]:
        """Call `write`, which releases a lock or an item, and fire with that attempt's outcome.

        If it fails, it is also retried in the background for as long as the lease lives.
        """
        access, lease = self.access, self.lease

        def keep_retrying(failure: Any) -> Any:
            if not lease.is_lost:
                unheard(access.run(access.retry(write, lambda: not lease.is_lost)))
            return failure

        return write().addErrback(keep_retrying)
