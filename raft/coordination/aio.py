"""The coordination recipes for asyncio. `raft.coordination` documents their guarantees."""

from __future__ import annotations

import asyncio
import inspect
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Generator, Sequence
from datetime import datetime, timedelta
from functools import partial
from types import CoroutineType
from typing import Any, Generic, ParamSpec, Self, TypeVar, cast, overload
from zoneinfo import ZoneInfo

from raft.aio.client import AsyncClient
from raft.bridge.remote import Bound
from raft.bridge.thread import Call
from raft.coordination import (
    Elected,
    Hold,
    Item,
    KeyChange,
    KeyEntry,
    Lease,
    Watch,
    WorkQueue,
    recipes,
)
from raft.coordination.blocks import (
    Block,
    Claim,
    ErrorType,
    Owner,
    awaitable,
    block_exit,
    current_owner,
    entering,
)
from raft.coordination.client import Clauses
from raft.coordination.elections import Succession
from raft.coordination.locks import doubt_of
from raft.coordination.machine.queues import ATTEMPTS
from raft.coordination.queues import Loop, V, finished_by, job_type
from raft.coordination.recipes import LeaseOf, RemoteCoordination, RemoteLock, as_future, inner
from raft.errors import BadConfiguration
from raft.interfaces import Value
from raft.runtime.arguments import refuse_generator

T = TypeVar("T")
P = ParamSpec("P")


def _marked_as_coroutine_function(function: T) -> T:
    """Let `asyncio` and `unittest.mock` treat `function` as an `async def`."""
    if hasattr(inspect, "markcoroutinefunction"):
        return cast("T", inspect.markcoroutinefunction(function))
    # Python 3.11 has only this private mark.
    vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function


class AsyncCoordination:
    """Locks, keys, watches, queues and timers of one cluster. `async with` closes it.

    Its locks and queue items share one lease, unless they are given another. After a fork the child
    gets its own lease, and holds none of its parent's locks or items.
    """

    def __init__(self, client: AsyncClient, *, lease_seconds: float = 10.0) -> None:
        """Create the object. It connects when the first request is made.

        Args:
            client: the client of a cluster that serves coordination. The caller remains responsible
                for closing it.
            lease_seconds: the lease's time to live, which is how long a dead process keeps its
                locks.

        Raises:
            BadConfiguration: the client has no sessions, or `lease_seconds` is out of range.
        """
        if not isinstance(client, AsyncClient):
            raise BadConfiguration("client: give an AsyncClient")
        self._remote = RemoteCoordination(client._remote, lease_seconds)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: ErrorType, error: object, traceback: object) -> None:
        closing = self._remote.close(lambda c: c.__aexit__(recipes.ending(kind), None, None))
        await _finish(closing, kind)

    async def close(self) -> None:
        """End all leases, and fail all calls that are waiting."""
        await _finish(self._remote.close(lambda c: c.close()), None)

    def lease(self, seconds: float | timedelta | None = None) -> AsyncLease:
        """Return a separate lease, for locks, keys and items that should end together."""
        return AsyncLease(self._remote.bind(lambda c: c.lease(seconds)))

    def lock(self, name: str, *, lease: AsyncLease | None = None) -> AsyncLock:
        """Return a lock for one holder at a time."""
        return AsyncLock(self._remote.lock(name, _of(lease)))

    def read_lock(self, name: str, *, lease: AsyncLease | None = None) -> AsyncLock:
        """Return a shared lock, granted while no writer holds the lock or is queued ahead."""
        return AsyncLock(self._remote.read_lock(name, _of(lease)))

    def write_lock(self, name: str, *, lease: AsyncLease | None = None) -> AsyncLock:
        """Return a lock that excludes readers and other writers."""
        return AsyncLock(self._remote.write_lock(name, _of(lease)))

    def semaphore(self, name: str, size: int, *, lease: AsyncLease | None = None) -> AsyncLock:
        """Return a lock for up to `size` holders."""
        return AsyncLock(self._remote.semaphore(name, size, _of(lease)))

    def barrier(self, name: str, parties: int, *, lease: AsyncLease | None = None) -> AsyncLock:
        """Return a barrier: a lock that `parties` acquire together, one round after another."""
        return AsyncLock(self._remote.barrier(name, parties, _of(lease)))

    def election(self, name: str, *, lease: AsyncLease | None = None) -> AsyncElection:
        """Return an election, in which to stand as a candidate or to observe the leader."""
        return AsyncElection(self._remote, name, _of(lease))

    @overload
    def queue(
        self,
        name: str,
        item_type: type[V],
        *,
        lease: AsyncLease | None = None,
        backoff: bool = False,
    ) -> AsyncQueue[V]: ...

    @overload
    def queue(
        self,
        name: str,
        item_type: object = None,
        *,
        lease: AsyncLease | None = None,
        backoff: bool = False,
    ) -> AsyncQueue[Any]: ...

    def queue(
        self,
        name: str,
        item_type: object = None,
        *,
        lease: AsyncLease | None = None,
        backoff: bool = False,
    ) -> AsyncQueue[Any]:
        """Return a work queue, for putting or getting items; see `Coordination.queue`."""
        return AsyncQueue(self._remote, name, _of(lease), job_type(item_type), backoff)

    def counter(self, key: str) -> AsyncCounter:
        """Return the counter that is stored under `key`."""
        return AsyncCounter(self._remote, key)

    async def get(self, key: str) -> KeyEntry | None:
        """Return a key's `value`, `revision`, `created` and `lease`, or None."""
        return await self._remote.call(lambda c: c.get(key)).wait_async()

    async def set(
        self,
        key: str,
        value: object,
        *,
        lease: AsyncLease | None = None,
        ttl: float | timedelta | None = None,
    ) -> int:
        """Store a value, optionally tied to `lease` or for `ttl` seconds; return the revision."""
        plain, owner = self._remote.client.plain(value), inner(_of(lease))
        return await self._remote.call(
            lambda c: c.set(key, plain, lease=owner, ttl=ttl)
        ).wait_async()

    async def delete(self, key: str) -> bool:
        """Remove a key; return whether it existed."""
        return await self._remote.call(lambda c: c.delete(key)).wait_async()

    async def scan(
        self, prefix: str = "", limit: int | None = None, after: str | None = None
    ) -> list[list[Any]]:
        """Return `[key, value, revision]` of all keys with `prefix`, or of the first `limit`."""
        return await self._remote.call(lambda c: c.scan(prefix, limit, after)).wait_async()

    @_marked_as_coroutine_function
    def commit(
        self, conditions: Clauses, then: Clauses, otherwise: Clauses = ()
    ) -> Coroutine[Any, Any, tuple[bool, list[Any]]]:
        """Atomically run the operations `then` if all conditions hold, or else `otherwise`.

        Returns whether the conditions held, and the results of the operations that ran.
        """
        # The coroutine may never start, and the item's block must not remove the item then.
        for item in finished_by(then, {}):
            item._finishing.expect_commit()
        return self._commit([conditions, then, otherwise])

    async def _commit(self, given: list[Clauses]) -> tuple[bool, list[Any]]:
        clauses = self._remote.client.plain(given)
        return await self._remote.call(lambda c: c.commit(*clauses)).wait_async()

    def watch(self, key: str, *, after: int | None = None, reload: bool = False) -> AsyncWatch:
        """Return an iterator of the changes of a key or directory; see `Coordination.watch`."""
        return AsyncWatch(self._remote.bind(lambda c: c.watch(key, after=after, reload=reload)))

    async def schedule(
        self,
        name: str,
        *,
        at: datetime | None = None,
        every: int | timedelta | None = None,
        cron: str | None = None,
        zone: str | ZoneInfo | None = None,
        operation: Sequence[object],
    ) -> int:
        """Have the cluster run `operation` on a schedule; see `Coordination.schedule`."""
        plain = self._remote.client.plain(operation)
        return await self._remote.call(
            lambda c: c.schedule(name, at=at, every=every, cron=cron, zone=zone, operation=plain)
        ).wait_async()

    async def unschedule(self, name: str) -> bool:
        """Remove a timer; return whether it existed."""
        return await self._remote.call(lambda c: c.unschedule(name)).wait_async()


class AsyncLease:
    """A lease that is renewed in the background. `async with` opens it and ends it."""

    def __init__(self, lease: Bound[Lease]) -> None:
        """For internal use. Call `AsyncCoordination.lease` instead."""
        self._lease = lease

    def __repr__(self) -> str:
        return f"<AsyncLease {self.id}>"

    async def __aenter__(self) -> Self:
        await self._lease.call(Lease.__aenter__, Lease.end).wait_async()
        return self

    async def __aexit__(self, kind: ErrorType, error: object, traceback: object) -> None:
        await _finish(recipes.exit_call(self._lease, kind), kind)

    @property
    def id(self) -> int:
        """The lease's id in the cluster, or 0 until it is open."""
        return self._lease.value.id

    @property
    def seconds(self) -> float:
        """The lease's time to live, in seconds."""
        return self._lease.value.seconds

    @property
    def seconds_left(self) -> float:
        """The seconds for which the lease is still certain; 0 or less if it is in doubt."""
        return 0.0 if self._lease.is_inherited else self._lease.value.seconds_left

    @property
    def is_lost(self) -> bool:
        """Whether the cluster or the owner has ended the lease. This is permanent."""
        return self._lease.is_inherited or self._lease.value.is_lost

    @property
    def lost(self) -> asyncio.Future[None]:
        """A new future that completes when the lease is lost, not when it is just in doubt."""
        return _done() if self.is_lost else as_future(self._lease, lambda lease: lease.lost)

    @property
    def renewed(self) -> asyncio.Future[None]:
        """A new future that completes at the next renewal, or fails with `LeaseLost`."""
        return as_future(self._lease, lambda lease: lease.renewed)

    async def open(self) -> None:
        """Wait until the lease is open. It can fail like a write, and the lease is then lost."""
        await self._lease.call(Lease.open).wait_async()

    def check(self) -> None:
        """Raise `LeaseLost` or `LeaseInDoubt` unless the lease is certainly valid right now."""
        recipes.check(self._lease)

    async def when_uncertain(self, margin: float = 0.0) -> None:
        """Wait until the lease is lost, or until `margin` seconds before it is in doubt."""
        await self._lease.call(lambda lease: lease.when_uncertain(margin)).wait_async()

    async def end(self) -> bool:
        """End the lease and release all it owns; return whether the cluster confirmed that."""
        return not self._lease.is_inherited and await self._lease.release(Lease.end).wait_async()

    def abandon(self) -> None:
        """Stop renewing the lease and treat it as lost. The cluster ends it when it expires."""
        if not self._lease.is_inherited:
            self._lease.release(Lease.abandon).wait()

    async def guard(self, work: Awaitable[T]) -> T:
        """Await `work` in this task; if the lease is lost, cancel it and raise `LeaseLost`."""
        return await recipes.guard(self._lease, work)


class AsyncLock:
    """A lock, a semaphore or a barrier, granted in the order of the requests.

    `async with` returns an `AsyncHold`, which is released however the block is left. Tasks may
    share the object. It is not re-entrant: a task that would wait for itself gets `AlreadyHeld`.

    Attributes:
        name: the name of the lock.
    """

    def __init__(self, lock: RemoteLock) -> None:
        """For internal use. Call a method of `AsyncCoordination`, such as `lock`, instead."""
        self.name = lock.users.claim.name
        self._lock = lock

    def __repr__(self) -> str:
        return f"<AsyncLock {self.name!r}>"

    def __aenter__(self) -> CoroutineType[Any, Any, AsyncHold]:
        return awaitable(self._enter(entering(self), current_owner()))

    async def _enter(self, block: Block, owner: Owner) -> AsyncHold:
        hold = self._hold(await self._lock.acquire(owner, None).wait_async())
        self._lock.users.entered(block, hold, owner)
        return hold

    @block_exit
    def __aexit__(self, block: Block, kind: ErrorType) -> CoroutineType[Any, Any, None]:
        hold: AsyncHold | None = self._lock.users.left(block)
        return awaitable(_finish(None if hold is None else hold._exit_call(kind), kind))

    async def acquire(self, timeout: float | timedelta | None = None) -> AsyncHold:
        """Wait for the lock. A request that fails or is cancelled leaves the lock's queue.

        Raises:
            Timeout: `timeout` seconds have passed, or no lease could be opened.
            LeaseLost: the lease ended while the request waited.
            AlreadyHeld: this task would wait for itself.
        """
        owner = current_owner()
        hold = self._hold(await self._lock.acquire(owner, timeout).wait_async())
        self._lock.users.acquired(hold, owner)
        return hold

    async def try_acquire(self) -> AsyncHold | None:
        """Acquire the lock if it is free, and otherwise return None without waiting."""
        owner = current_owner()
        granted = await self._lock.try_acquire().wait_async()
        hold = None if granted is None else self._hold(granted)
        self._lock.users.acquired(hold, owner)
        return hold

    @overload
    async def run(
        self, function: Callable[P, Awaitable[T]], /, *args: P.args, **named: P.kwargs
    ) -> T: ...

    @overload
    async def run(self, function: Callable[P, T], /, *args: P.args, **named: P.kwargs) -> T: ...

    async def run(self, function: Callable[..., Any], /, *args: Any, **named: Any) -> Any:
        """Call `function` under the lock, await its result if it is awaitable, and return it.

        If the lease comes into doubt or is lost, the work is cancelled once, and the call fails
        with `LeaseInDoubt` or `LeaseLost`, however the work ends. If it goes on, that is logged.
        """
        refuse_generator(function)
        async with self as hold:
            # The lease may have lapsed while the grant waited for a blocked loop.
            hold.check()
            result = function(*args, **named)
            if not inspect.isawaitable(result):
                return result
            alarm = as_future(hold._hold, lambda each: each.lease.when_uncertain())
            doubt = partial(doubt_of, self.name, hold._hold.value.lease)
            return await recipes.until(alarm, result, self.name, doubt)

    def _hold(self, hold: Hold) -> AsyncHold:
        return AsyncHold(self._lock.coordination, hold, self._lock.users.claim)


class AsyncHold:
    """A lock that is held. `async with` releases it.

    Attributes:
        name: the name of the lock.
        token: the fencing token, which is greater than that of every earlier grant.
        lease: the lease that owns the lock, and whose end releases it.
    """

    def __init__(self, coordination: RemoteCoordination, hold: Hold, claim: Claim) -> None:
        """For internal use. Acquire an `AsyncLock` instead."""
        self._hold = coordination.bound(hold)
        self._plain, self._claim = coordination.client.plain, claim
        self._is_leaving = self._is_entered = False
        self.name, self.token = hold.name, hold.token
        self.lease = AsyncLease(self._hold.sibling(hold.lease))

    def __repr__(self) -> str:
        return f"<AsyncHold {self.name!r} with token {self.token}>"

    async def __aenter__(self) -> Self:
        Block().own(self._claim, self, current_owner())
        return self

    async def __aexit__(self, kind: ErrorType, error: object, traceback: object) -> None:
        """Release; raise `LeaseLost` or `LeaseInDoubt` if the body may have run unprotected."""
        await _finish(self._exit_call(kind), kind)

    def _exit_call(self, kind: ErrorType) -> Call[None] | None:
        self._is_leaving = True
        return recipes.exit_call(self._hold, kind)

    @property
    def is_released(self) -> bool:
        """Whether the release of the lock has begun."""
        return self._is_leaving or self._hold.is_inherited or self._hold.value.is_released

    @property
    def proof(self) -> list[Value]:
        """A condition for `commit` that is true exactly while this lock is held."""
        return self._hold.value.proof

    @property
    def lost(self) -> asyncio.Future[None]:
        """A new future that completes if the lease is lost (not just in doubt) before release."""
        if self._hold.is_inherited or (self.lease.is_lost and not self.is_released):
            return _done()
        return as_future(self._hold, lambda hold: hold.lost)

    def check(self) -> None:
        """Raise `LeaseLost` or `LeaseInDoubt` unless the lock is certainly held right now."""
        recipes.check(self._hold, self._is_leaving)

    async def tell(self, value: object) -> None:
        """Change the value that an election's observers see; fails with `LeaseLost` if not held."""
        plain = self._plain(value)
        await self._hold.call(lambda hold: hold.tell(plain)).wait_async()

    @_marked_as_coroutine_function
    def release(self) -> Coroutine[Any, Any, bool]:
        """Release the lock to the next waiter; return whether it was still held.

        The release continues in the background if the task is cancelled, or if the result is
        dropped without `await`.
        """
        releasing = self._release()
        weakref.finalize(releasing, self._release_unawaited).atexit = False
        return releasing

    def _release_unawaited(self) -> None:
        if not self._is_leaving:
            self._is_leaving = True
            recipes.abandon(self._hold)

    async def _release(self) -> bool:
        self._is_leaving = True
        return not self._hold.is_inherited and await self._hold.release(Hold.release).wait_async()


class AsyncElection:
    """A leader election, in which candidates lead one after another in order of arrival.

    Attributes:
        name: the name of the election.
    """

    def __init__(self, coordination: RemoteCoordination, name: str, lease: LeaseOf) -> None:
        """For internal use. Call `AsyncCoordination.election` instead."""
        self.name = name
        self._remote, self._lease = coordination, lease

    def lead(self, value: object = None) -> AsyncLock:
        """Return a lock to acquire in order to lead; observers then see `value`.

        Calling this does not yet make the caller a candidate.
        """
        return AsyncLock(self._remote.lead(self.name, value, self._lease))

    async def leader(self) -> Elected | None:
        """Return the leader, or None."""
        return await self._remote.call(lambda c: c.election(self.name).leader()).wait_async()

    def follow(self) -> AsyncSuccession:
        """Yield the leader or None, now and after each change. A brief leader may be missed."""
        return AsyncSuccession(self._remote.bind(lambda c: c.election(self.name).follow()))


class AsyncSuccession:
    """An async iterator of an election's leaders, which never goes back to an earlier one."""

    def __init__(self, succession: Bound[Succession]) -> None:
        """For internal use. Call `AsyncElection.follow` instead."""
        self._succession = succession

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Elected | None:
        return await recipes.next_leader(self._succession).wait_async()

    def repeat(self) -> None:
        """Make the next iteration return the current leader, even if it has not changed."""
        self._succession.release_later(Succession.repeat)


class AsyncCounter:
    """A 64-bit integer that is stored under a key. It is 0 while the key is absent.

    Attributes:
        key: the key under which the counter is stored.
    """

    def __init__(self, coordination: RemoteCoordination, key: str) -> None:
        """For internal use. Call `AsyncCoordination.counter` instead."""
        self.key = key
        self._remote = coordination

    async def add(self, amount: int = 1) -> int:
        """Add `amount` exactly once; return the new value."""
        return await self._remote.call(lambda c: c.counter(self.key).add(amount)).wait_async()

    async def get(self) -> int:
        """Return the current value."""
        return await self._remote.call(lambda c: c.counter(self.key).get()).wait_async()


class _PendingItem(Coroutine[Any, Any, "AsyncItem[V]"]):
    """The result of `AsyncQueue.get`: a coroutine that `async with` accepts without `await`."""

    def __init__(self, getting: Coroutine[Any, Any, AsyncItem[V]]) -> None:
        self._getting = getting

    def __await__(self) -> Generator[Any, None, AsyncItem[V]]:
        return self._getting.__await__()

    def send(self, value: Any, /) -> Any:
        return self._getting.send(value)

    def throw(self, *error: Any) -> Any:
        return self._getting.throw(*error)

    def close(self) -> None:
        self._getting.close()

    def __getattr__(self, name: str) -> Any:
        # Libraries such as AnyIO inspect a task's coroutine by attributes such as `cr_frame`.
        return getattr(self._getting, name)

    async def __aenter__(self) -> AsyncItem[V]:
        self._item = await self._getting
        return self._item

    async def __aexit__(self, kind: ErrorType, error: object, traceback: object) -> None:
        await self._item.__aexit__(kind, error, traceback)


class AsyncQueue(Generic[V]):
    """A durable queue that delivers its oldest item first. `async for` gets item after item.

    Attributes:
        name: the name of the queue.
    """

    def __init__(
        self,
        coordination: RemoteCoordination,
        name: str,
        lease: LeaseOf,
        kind: Any = None,
        backoff: bool = False,
    ) -> None:
        """For internal use. Call `AsyncCoordination.queue` instead."""
        self.name, self._type, self._has_backoff = name, kind, backoff
        self._remote, self._lease, self._loop = coordination, lease, Loop()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> AsyncItem[V]:
        self._loop.check()
        return self._loop.note(await self.get())

    async def put(self, value: V, *, delay: float | timedelta = 0, attempts: int = ATTEMPTS) -> int:
        """Add an item that becomes available after `delay` seconds; return its id."""
        plain = (self._type or self._remote.client).plain(value)
        return await self._ask(lambda queue: queue._put(plain, delay, attempts))

    @_marked_as_coroutine_function
    def get(
        self, *, seconds: float | timedelta = 300, timeout: float | timedelta | None = None
    ) -> _PendingItem[V]:
        """Wait for an item, and reserve it for `seconds` or until the lease ends.

        The result is a coroutine, and `async with queue.get() as item` works too.

        Cancelling does not use up an item's attempt. The errors are those of `AsyncLock.acquire`.
        """
        return _PendingItem(self._get(seconds, timeout))

    async def _get(
        self, seconds: float | timedelta, timeout: float | timedelta | None
    ) -> AsyncItem[V]:
        item = await self._ask(
            lambda queue: queue.get(seconds=seconds, timeout=timeout), Item.leave
        )
        return AsyncItem(self._remote.bound(item))

    async def counts(self) -> dict[str, int]:
        """Return the number of items in each state, and the number of waiting workers.

        The keys are `ready`, `delayed`, `given` (reserved by a worker), `failed` (no attempts left)
        and `waiting`.
        """
        return await self._ask(WorkQueue.counts)

    async def failed(self, limit: int | None = None, after: int = 0) -> list[list[Any]]:
        """Return `[id, value]` of the items without attempts left, with ids above `after`."""
        return await self._ask(lambda queue: queue.failed(limit, after))

    async def retry(self, id: int) -> bool:
        """Offer a failed item again, or one that waits for an attempt; return whether it was."""
        return await self._ask(lambda queue: queue.retry(id))

    async def drop(self, id: int) -> bool:
        """Remove a failed item; return whether `id` was a failed item."""
        return await self._ask(lambda queue: queue.drop(id))

    def _ask(
        self,
        method: Callable[[WorkQueue], Awaitable[T]],
        undo: Callable[[T], object] | None = None,
    ) -> Awaitable[T]:
        lease = inner(self._lease)
        return self._remote.call(
            lambda c: method(c._queue(self.name, self._type, lease, self._has_backoff)), undo
        ).wait_async()


class AsyncItem(Generic[V]):
    """One delivery of an item. `async with` ends with `done`, or `back` after an exception.

    Attributes:
        queue: the name of its queue.
        id: the item's id, which is the same in each delivery.
        value: the value that was put into the queue.
        token: the fencing token, which is greater in each delivery.
        attempt: the number of this attempt, starting at 1.
        due: the scheduled date if a timer added the item, or else None.
    """

    def __init__(self, item: Bound[Item[V]]) -> None:
        """For internal use. Call `AsyncQueue.get` instead."""
        self._item, given = item, item.value
        self.queue, self.id, self.value = given.queue, given.id, given.value
        self.token, self.attempt, self.due = given.token, given.attempt, given.due
        self._finishing = given._finishing

    def __repr__(self) -> str:
        return f"<AsyncItem {self.id} of {self.queue!r}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: ErrorType, error: object, traceback: object) -> None:
        """Mark the item done, or return it to the queue if the block raised.

        Raises `LeaseLost` if the block succeeded, but the delivery had already ended.
        """
        self._finishing.note_cause(error)
        await _finish(recipes.exit_call(self._item, kind), kind)

    @property
    def is_settled(self) -> bool:
        """Whether this worker has received the answer to `done` or `back`."""
        return self._item.value.is_settled

    @property
    def proof(self) -> list[Value]:
        """A condition for `commit` that is true while this delivery lasts."""
        return self._item.value.proof

    @property
    def finish(self) -> list[Value]:
        """An operation for `commit` that marks the item done, atomically with storing a result."""
        return self._item.value.finish

    def _settle(self) -> None:
        self._item.value._settle()

    def _time_limit_hint(self) -> str:
        return self._item.value._time_limit_hint()

    async def done(self) -> bool:
        """Remove the item from the queue; return False if this delivery had already ended."""
        return await self._item.release(Item.done).wait_async()

    @_marked_as_coroutine_function
    def back(self, delay: float | timedelta = 0) -> Coroutine[Any, Any, bool]:
        """Count a failed attempt, and make the item available again after `delay` seconds.

        An item without attempts left becomes a failed item instead. Returns False if this delivery
        had already ended.
        """
        self._finishing.unawaited = "back"
        return self._give_back(lambda item: item.back(delay))

    @_marked_as_coroutine_function
    def leave(self) -> Coroutine[Any, Any, None]:
        """Return the item to the queue without using up an attempt."""
        self._finishing.unawaited = "leave"
        return self._give_back(Item.leave)

    async def _give_back(self, release: Callable[[Item[V]], Any]) -> Any:
        self._finishing.unawaited = ""
        return await self._item.release(release).wait_async()

    async def extend(self, seconds: float | timedelta) -> bool:
        """Keep the item reserved for `seconds` from now; return False if the delivery has ended."""
        return await self._item.call(lambda item: item.extend(seconds)).wait_async()


class AsyncWatch:
    """An async iterator of `KeyChange`, which has each revision once, in order and complete.

    It continues through outages. It starts when it is made, or else once the cluster answers.

    Attributes:
        key: the key or directory that is watched.
    """

    def __init__(self, watch: Bound[Watch]) -> None:
        """For internal use. Call `AsyncCoordination.watch` instead."""
        self.key = watch.value.key
        self._watch = watch

    async def __aenter__(self) -> Self:
        await self._watch.call(Watch.__aenter__).wait_async()
        return self

    async def __aexit__(self, kind: ErrorType, error: object, traceback: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> KeyChange:
        """Return the next change. No change is lost if the call is cancelled."""
        return await self._watch.call(Watch.__anext__, self._watch.value.put_back).wait_async()

    def close(self) -> None:
        """End the iteration, including a call that is waiting for a change."""
        self._watch.release_later(Watch.close)

    def put_back(self, change: KeyChange) -> None:
        """Make the next iteration return `change` again."""
        self._watch.release_later(lambda watch: watch.put_back(change))


def _of(lease: AsyncLease | None) -> LeaseOf:
    if lease is not None and not isinstance(lease, AsyncLease):
        raise BadConfiguration(f"lease is {lease!r}; pass a result of AsyncCoordination.lease()")
    return None if lease is None else lease._lease


def _done() -> asyncio.Future[None]:
    future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    future.set_result(None)
    return future


async def _finish(release: Call[None] | None, kind: ErrorType) -> None:
    """Wait for the release that ends a block, unless the coroutine is being closed."""
    if release is None:
        return
    if kind is GeneratorExit:
        release.abandon()
    else:
        await release.wait_async()
