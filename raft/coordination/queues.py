"""Queues: an item is offered until a worker has done it, or it has no attempt left."""

from __future__ import annotations

from collections.abc import Callable, MutableMapping
from datetime import UTC, datetime
from typing import Any

from attrs import define, field
from twisted.internet.defer import Deferred

from raft.coordination.access import Access
from raft.coordination.blocks import ErrorType
from raft.coordination.deferreds import shielded
from raft.coordination.leases import Lease
from raft.coordination.waiters import AT_QUEUE, PlaceInLine
from raft.errors import CommandError, LeaseLost
from raft.interfaces import Value
from raft.machines.coordination.queues import ATTEMPTS


@define(eq=False)
class Item:
    """One delivery of an item. The end of `async with` says `done`, or `back` after an exception.

    If the delivery has ended before, the end of `async with` raises `LeaseLost`.

    Attributes:
        queue: the name of its queue.
        id: the same in each delivery; a key by which a receiver can tell repeated work.
        value: what was put.
        token: greater in each delivery.
        attempt: 1 in the first delivery.
        due: the date for which a timer put it, or None.
        is_settled: whether this worker has heard the answer to `done` or `back`.
    """

    queue: str
    id: int
    value: Any
    token: int
    attempt: int
    due: datetime | None
    _place: PlaceInLine = field(repr=False)
    is_settled: bool = False

    @property
    def proof(self) -> list[Value]:
        """The condition for `Coordination.commit` that is true while this delivery lasts."""
        return ["given", self.queue, self.id, self.token]

    @property
    def finish(self) -> list[Value]:
        """The operation for `Coordination.commit` that says `done`, together with a result."""
        return ["done", self.queue, self.id, self.token]

    def done(self) -> Deferred[bool]:
        """Remove the item; fire with False if this delivery has ended before."""
        return self._write("done").addCallback(self._settled)

    def back(self, delay: float = 0) -> Deferred[bool]:
        """Count a failed attempt, and offer the item again after `delay` seconds."""
        return self._write("back", delay).addCallback(self._settled)

    def leave(self) -> Deferred[None]:
        """Give the item back untouched: it loses no attempt."""
        self.is_settled = True
        return self._place.leave()

    def extend(self, seconds: float) -> Deferred[bool]:
        """Keep the item for `seconds` from now."""
        return self._write("extend", seconds)

    def _write(self, verb: str, *words: object) -> Deferred[bool]:
        access, seconds = self._place.access, self._place.lease.seconds
        return access.write(verb, self.queue, self.id, self.token, *words, timeout=seconds)

    def _settle(self) -> None:
        """Take note that a command of a replicated class has removed the item."""
        self.is_settled = True

    def _settled(self, answer: bool) -> bool:
        self.is_settled = True
        return answer

    async def __aenter__(self) -> Item:
        return self

    async def __aexit__(self, kind: ErrorType, error: BaseException | None, where: object) -> None:
        if self.is_settled:
            return
        if kind is not None:
            await self._place.access.clean_up(self.back, kind)
        elif not await shielded(self.done()):
            raise LeaseLost(f"item {self.id} of {self.queue} was taken back before it was done")


@define(eq=False)
class WorkQueue:
    """A durable queue, oldest item first. `async for` takes item after item."""

    _access: Access = field(repr=False)
    _lease: Callable[[], Lease] = field(repr=False)
    _given: MutableMapping[tuple[int, int], Item] = field(repr=False)
    name: str

    def put(self, value: object, *, delay: float = 0, attempts: int = ATTEMPTS) -> Deferred[int]:
        """Add an item that is offered after `delay` seconds; fire with its id."""
        return self._access.write("put", self.name, value, {"delay": delay, "attempts": attempts})

    def get(self, *, seconds: float = 300, timeout: float | None = None) -> Deferred[Item]:
        """Wait for an item, and keep it for `seconds` or until the lease ends.

        Cancelling costs no item an attempt. It fails as `Lock.acquire` does.
        """
        return self._access.run(self._get(seconds), timeout)

    async def _get(self, seconds: float) -> Item:
        lease = self._lease()
        given: Any = None
        while given is None:
            place = PlaceInLine(self._access, lease, AT_QUEUE, self.name)
            given = await _confirmed(place, seconds)
        id, value, token, attempt, date = given
        due = None if date is None else datetime.fromtimestamp(date, UTC)
        item = self._given[id, token] = Item(self.name, id, value, token, attempt, due, place)
        return item

    def __aiter__(self) -> WorkQueue:
        return self

    def __anext__(self) -> Deferred[Item]:
        return self.get()

    def counts(self) -> Deferred[dict[str, int]]:
        """Count items that are `ready`, `delayed`, `given` and `failed`, and workers `waiting`."""
        return self._access.read("queue", self.name)

    def failed(self, limit: int = 1000, after: int = 0) -> Deferred[list[list[Any]]]:
        """Fire with `[id, value]` of the items that have no attempt left, after an id."""
        return self._access.read("failed", self.name, limit, after)

    def retry(self, id: int) -> Deferred[bool]:
        """Offer a failed item again; fire with whether it had failed."""
        return self._access.write("retry", self.name, id)

    def drop(self, id: int) -> Deferred[bool]:
        """Remove a failed item; fire with whether it had failed."""
        return self._access.write("drop", self.name, id)


async def _confirmed(place: PlaceInLine, seconds: float) -> Any:
    """Take an item. One that comes while the place waits is only reserved, until it asks again."""
    try:
        given = await place.take(seconds, True)
    except CommandError as error:
        if error.reason != "bad-command":
            raise
        # Version 1 of the machine has no reservations.
        return await PlaceInLine(place.access, place.lease, AT_QUEUE, place.name).take(seconds)
    while given is not None and not given[3]:
        given = await place.take(seconds, True)
    return given
