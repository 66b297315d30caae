"""The coordination recipes for threads. `raft.coordination` documents their guarantees."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterable, Sequence
from concurrent.futures import Future
from datetime import datetime, timedelta
from functools import partial
from inspect import iscoroutine
from typing import Any, Generic, ParamSpec, Self, TypeVar, Unpack, overload
from zoneinfo import ZoneInfo

from raft.blocking.futures import as_future, done_future
from raft.bridge.remote import Bound, ClientOptions, RemoteClient
from raft.bridge.thread import Call
from raft.coordination import (
    Coordination,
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
    GRACE_SECONDS,
    Block,
    Claim,
    Conflict,
    ErrorType,
    Owner,
    block_exit,
    current_owner,
    entering,
    thread_owner,
)
from raft.coordination.client import Clauses
from raft.coordination.deferreds import shielded
from raft.coordination.elections import Succession
from raft.coordination.locks import report_doubt
from raft.coordination.machine.queues import ATTEMPTS
from raft.coordination.queues import Loop, V, job_type
from raft.coordination.recipes import LeaseOf, RemoteCoordination, RemoteLock, inner
from raft.errors import AlreadyHeld, BadConfiguration
from raft.interfaces import Value
from raft.runtime.arguments import refuse_generator

T = TypeVar("T")
P = ParamSpec("P")


class BlockingCoordination:
    """Locks, keys, watches, queues and timers of one cluster. `with` closes it.

    Threads and greenlets may share it. Its locks and queue items share one lease, which a
    background thread renews, unless they are given another. Nothing interrupts your code if a lease
    is in doubt, so call `hold.check()`, and pass the fencing token to the resource that the lock
    protects.

    It connects at its first call. After a fork the child gets its own connections and lease, and
    holds none of its parent's locks or items.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        lease_seconds: float = 10.0,
        **options: Unpack[ClientOptions],
    ) -> None:
        """Create the object. It connects when the first request is made.

        Args:
            endpoints: the client addresses of some nodes.
            lease_seconds: the lease's time to live, which is how long a dead process keeps its
                locks.
            **options: the keyword arguments of `raft.RaftClient`.

        Raises:
            BadConfiguration: an argument is invalid.
        """
        self._remote = RemoteCoordination(RemoteClient(endpoints, options), lease_seconds)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: ErrorType, error: object, traceback: object) -> None:
        self._close(kind)

    def close(self) -> None:
        """End all leases, fail all calls that are waiting, and close the connections."""
        self._close(None)

    def _close(self, kind: ErrorType) -> None:
        async def close(coordination: Coordination) -> None:
            await coordination.__aexit__(recipes.ending(kind), None, None)
            client = self._remote.client.get()
            closed = shielded(client.close())
            if kind is not None:
                closed.addTimeout(GRACE_SECONDS, client.reactor, lambda *_: None)
            await closed

        self._remote.client.is_closed = True
        _finish(self._remote.close(close))

    def lease(self, seconds: float | timedelta | None = None) -> BlockingLease:
        """Return a separate lease, for locks, keys and items that should end together."""
        return BlockingLease(self._remote.bind(lambda c: c.lease(seconds)))

    def lock(self, name: str, *, lease: BlockingLease | None = None) -> BlockingLock:
        """Return a lock for one holder at a time."""
        return BlockingLock(self._remote.lock(name, _of(lease)))

    def read_lock(self, name: str, *, lease: BlockingLease | None = None) -> BlockingLock:
        """Return a shared lock, granted while no writer holds the lock or is queued ahead."""
        return BlockingLock(self._remote.read_lock(name, _of(lease)))

    def write_lock(self, name: str, *, lease: BlockingLease | None = None) -> BlockingLock:
        """Return a lock that excludes readers and other writers."""
        return BlockingLock(self._remote.write_lock(name, _of(lease)))

    def semaphore(
        self, name: str, size: int, *, lease: BlockingLease | None = None
    ) -> BlockingLock:
        """Return a lock for up to `size` holders."""
        return BlockingLock(self._remote.semaphore(name, size, _of(lease)))

    def barrier(
        self, name: str, parties: int, *, lease: BlockingLease | None = None
    ) -> BlockingLock:
        """Return a barrier: a lock that `parties` acquire together, one round after another."""
        return BlockingLock(self._remote.barrier(name, parties, _of(lease)))

    def election(self, name: str, *, lease: BlockingLease | None = None) -> BlockingElection:
        """Return an election, in which to stand as a candidate or to observe the leader."""
        return BlockingElection(self._remote, name, _of(lease))

    @overload
    def queue(
        self,
        name: str,
        item_type: type[V],
        *,
        lease: BlockingLease | None = None,
        backoff: bool = False,
    ) -> BlockingQueue[V]: ...

    @overload
    def queue(
        self,
        name: str,
        item_type: object = None,
        *,
        lease: BlockingLease | None = None,
        backoff: bool = False,
    ) -> BlockingQueue[Any]: ...

    def queue(
        self,
        name: str,
        item_type: object = None,
        *,
        lease: BlockingLease | None = None,
        backoff: bool = False,
    ) -> BlockingQueue[Any]:
        """Return a work queue, for putting or getting items; see `Coordination.queue`."""
        return BlockingQueue(self._remote, name, _of(lease), job_type(item_type), backoff)

    def counter(self, key: str) -> BlockingCounter:
        """Return the counter that is stored under `key`."""
        return BlockingCounter(self._remote, key)

    def get(self, key: str) -> KeyEntry | None:
        """Return a key's `value`, `revision`, `created` and `lease`, or None."""
        return self._remote.call(lambda c: c.get(key)).wait()

    def set(
        self,
        key: str,
        value: object,
        *,
        lease: BlockingLease | None = None,
        ttl: float | timedelta | None = None,
    ) -> int:
        """Store a value, optionally tied to `lease` or for `ttl` seconds; return the revision."""
        plain, owner = self._remote.client.plain(value), inner(_of(lease))
        return self._remote.call(lambda c: c.set(key, plain, lease=owner, ttl=ttl)).wait()

    def delete(self, key: str) -> bool:
        """Remove a key; return whether it existed."""
        return self._remote.call(lambda c: c.delete(key)).wait()

    def scan(
        self, prefix: str = "", limit: int | None = None, after: str | None = None
    ) -> list[list[Any]]:
        """Return `[key, value, revision]` of all keys with `prefix`, or of the first `limit`."""
        return self._remote.call(lambda c: c.scan(prefix, limit, after)).wait()

    def commit(
        self, conditions: Clauses, then: Clauses, otherwise: Clauses = ()
    ) -> tuple[bool, list[Any]]:
        """Atomically run the operations `then` if all conditions hold, or else `otherwise`.

        Returns whether the conditions held, and the results of the operations that ran.
        """
        clauses = self._remote.client.plain([conditions, then, otherwise])
        return self._remote.call(lambda c: c.commit(*clauses)).wait()

    def watch(self, key: str, *, after: int | None = None, reload: bool = False) -> BlockingWatch:
        """Return an iterator of the changes of a key or directory; see `Coordination.watch`."""
        return BlockingWatch(self._remote.bind(lambda c: c.watch(key, after=after, reload=reload)))

    def schedule(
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
        return self._remote.call(
            lambda c: c.schedule(name, at=at, every=every, cron=cron, zone=zone, operation=plain)
        ).wait()

    def unschedule(self, name: str) -> bool:
        """Remove a timer; return whether it existed."""
        return self._remote.call(lambda c: c.unschedule(name)).wait()


class BlockingLease:
    """A lease that is renewed in the background. `with` opens it and ends it."""

    def __init__(self, lease: Bound[Lease]) -> None:
        """For internal use. Call `BlockingCoordination.lease` instead."""
        self._lease = lease

    def __repr__(self) -> str:
        return f"<BlockingLease {self.id}>"

    def __enter__(self) -> Self:
        entering(self).abandon = partial(recipes.abandon, self._lease)
        try:
            self._lease.call(Lease.__aenter__).wait()
        except BaseException:
            recipes.abandon(self._lease)
            raise
        return self

    @block_exit
    def __exit__(self, block: Block, kind: ErrorType) -> None:
        _finish(recipes.exit_call(self._lease, kind))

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
    def lost(self) -> Future[None]:
        """A new future that completes when the lease is lost, not when it is just in doubt.

        Its callbacks run in a thread of their own, and may call the cluster.
        """
        return done_future() if self.is_lost else as_future(self._lease, lambda lease: lease.lost)

    @property
    def renewed(self) -> Future[None]:
        """A new future that completes at the next renewal, or fails with `LeaseLost`."""
        return as_future(self._lease, lambda lease: lease.renewed)

    def open(self) -> None:
        """Wait until the lease is open. It can fail like a write, and the lease is then lost."""
        self._lease.call(Lease.open).wait()

    def check(self) -> None:
        """Raise `LeaseLost` or `LeaseInDoubt` unless the lease is certainly valid right now."""
        recipes.check(self._lease)

    def when_uncertain(self, margin: float = 0.0) -> None:
        """Wait until the lease is lost, or until `margin` seconds before it is in doubt."""
        self._lease.call(lambda lease: lease.when_uncertain(margin)).wait()

    def end(self) -> bool:
        """End the lease and release all it owns; return whether the cluster confirmed that."""
        return not self._lease.is_inherited and self._lease.release(Lease.end).wait()

    def abandon(self) -> None:
        """Stop renewing the lease and treat it as lost. The cluster ends it when it expires."""
        if not self._lease.is_inherited:
            self._lease.release(Lease.abandon).wait()

    def guard(self, work: Awaitable[T]) -> T:
        """Run `work` with `asyncio.run`; if the lease is lost, cancel it and raise `LeaseLost`."""
        return asyncio.run(recipes.guard(self._lease, work))


class BlockingLock:
    """A lock, a semaphore or a barrier, granted in the order of the requests.

    `with` returns a `BlockingHold`, which is released however the block is left. Threads may share
    the object. It is not re-entrant: a thread that would wait for itself gets `AlreadyHeld`.

    Attributes:
        name: the name of the lock.
    """

    def __init__(self, lock: RemoteLock) -> None:
        """For internal use. Call a method of `BlockingCoordination`, such as `lock`, instead."""
        self.name = lock.users.claim.name
        self._lock = lock

    def __repr__(self) -> str:
        return f"<BlockingLock {self.name!r}>"

    def __enter__(self) -> BlockingHold:
        block, owner = entering(self), current_owner()
        call = self._request(owner, None)
        try:
            block.abandon = call.abandon
            hold = self._hold(call.wait())
            self._lock.users.entered(block, hold, owner)
            thread_owner().add(block)
            return hold
        except BaseException:
            block.is_open = False
            call.abandon()
            raise

    @block_exit
    def __exit__(self, block: Block, kind: ErrorType) -> None:
        hold: BlockingHold | None = self._lock.users.left(block)
        if hold is not None:
            hold._exit(kind)

    def acquire(self, timeout: float | timedelta | None = None) -> BlockingHold:
        """Wait for the lock. A request that fails or is interrupted leaves the lock's queue.

        Raises:
            Timeout: `timeout` seconds have passed, or no lease could be opened.
            LeaseLost: the lease ended while the request waited.
            AlreadyHeld: this thread would wait for itself.
        """
        owner = current_owner()
        call = self._request(owner, timeout)
        try:
            hold = self._hold(call.wait())
            self._lock.users.acquired(hold, owner)
            return hold
        except BaseException:
            call.abandon()
            raise

    def try_acquire(self) -> BlockingHold | None:
        """Acquire the lock if it is free, and otherwise return None without waiting."""
        owner = current_owner()
        call = self._lock.try_acquire()
        try:
            granted = call.wait()
            hold = None if granted is None else self._hold(granted)
            self._lock.users.acquired(hold, owner)
            return hold
        except BaseException:
            call.abandon()
            raise

    def run(self, function: Callable[P, T], /, *args: P.args, **named: P.kwargs) -> T:
        """Call `function` under the lock, and return its result.

        The function is not interrupted if the lease is lost, which is logged. `LeaseLost` or
        `LeaseInDoubt` is raised afterwards if it may have run unprotected.
        """
        refuse_generator(function)
        with self as hold:
            hold._hold.release_later(report_doubt)
            if iscoroutine(result := function(*args, **named)):
                result.close()
                raise TypeError("a BlockingLock cannot run a coroutine; use an AsyncCoordination")
            return result

    def _request(self, owner: Owner, timeout: float | timedelta | None) -> Call[Hold]:
        # This wait stops the asyncio loop, so no other task of it could leave its block.
        if timeout is None and asyncio._get_running_loop() is not None:
            conflict = self._lock.users.claim.conflict
            if conflict(thread_owner()) is Conflict.CERTAIN is not conflict(owner):
                text = f"{self.name} in another task of this thread; use an AsyncCoordination"
                raise AlreadyHeld(text)
        return self._lock.acquire(owner, timeout)

    def _hold(self, hold: Hold) -> BlockingHold:
        return BlockingHold(self._lock.coordination, hold, self._lock.users.claim)


class BlockingHold:
    """A lock that is held. `with` releases it.

    Attributes:
        name: the name of the lock.
        token: the fencing token, which is greater than that of every earlier grant.
        lease: the lease that owns the lock, and whose end releases it.
    """

    def __init__(self, coordination: RemoteCoordination, hold: Hold, claim: Claim) -> None:
        """For internal use. Acquire a `BlockingLock` instead."""
        self._hold = coordination.bound(hold)
        self._plain, self._claim = coordination.client.plain, claim
        self._is_leaving = self._is_entered = False
        self.name, self.token = hold.name, hold.token
        self.lease = BlockingLease(self._hold.sibling(hold.lease))

    def __repr__(self) -> str:
        return f"<BlockingHold {self.name!r} with token {self.token}>"

    def __enter__(self) -> Self:
        block = entering(self)
        block.abandon = partial(recipes.abandon, self._hold)
        block.own(self._claim, self, current_owner())
        thread_owner().add(block)
        return self

    @block_exit
    def __exit__(self, block: Block, kind: ErrorType) -> None:
        """Release; raise `LeaseLost` or `LeaseInDoubt` if the body may have run unprotected."""
        self._exit(kind)

    def _exit(self, kind: ErrorType) -> None:
        try:
            self._is_leaving = True
            _finish(recipes.exit_call(self._hold, kind))
        except BaseException:
            recipes.abandon(self._hold)
            raise

    @property
    def is_released(self) -> bool:
        """Whether the release of the lock has begun."""
        return self._is_leaving or self._hold.is_inherited or self._hold.value.is_released

    @property
    def proof(self) -> list[Value]:
        """A condition for `commit` that is true exactly while this lock is held."""
        return self._hold.value.proof

    @property
    def lost(self) -> Future[None]:
        """A new future that completes if the lease is lost (not just in doubt) before release.

        Its callbacks run in a thread of their own, and may call the cluster.
        """
        if self._hold.is_inherited or (self.lease.is_lost and not self.is_released):
            return done_future()
        return as_future(self._hold, lambda hold: hold.lost)

    def check(self) -> None:
        """Raise `LeaseLost` or `LeaseInDoubt` unless the lock is certainly held right now."""
        recipes.check(self._hold, self._is_leaving)

    def tell(self, value: object) -> None:
        """Change the value that an election's observers see; fails with `LeaseLost` if not held."""
        plain = self._plain(value)
        self._hold.call(lambda hold: hold.tell(plain)).wait()

    def release(self) -> bool:
        """Release the lock to the next waiter; return whether it was still held.

        The release continues in the background if the caller is interrupted.
        """
        self._is_leaving = True
        return not self._hold.is_inherited and self._hold.release(Hold.release).wait()


class BlockingElection:
    """A leader election, in which candidates lead one after another in order of arrival.

    Attributes:
        name: the name of the election.
    """

    def __init__(self, coordination: RemoteCoordination, name: str, lease: LeaseOf) -> None:
        """For internal use. Call `BlockingCoordination.election` instead."""
        self.name = name
        self._remote, self._lease = coordination, lease

    def lead(self, value: object = None) -> BlockingLock:
        """Return a lock to acquire in order to lead; observers then see `value`.

        Calling this does not yet make the caller a candidate.
        """
        return BlockingLock(self._remote.lead(self.name, value, self._lease))

    def leader(self) -> Elected | None:
        """Return the leader, or None."""
        return self._remote.call(lambda c: c.election(self.name).leader()).wait()

    def follow(self) -> BlockingSuccession:
        """Yield the leader or None, now and after each change. A brief leader may be missed."""
        return BlockingSuccession(self._remote.bind(lambda c: c.election(self.name).follow()))


class BlockingSuccession:
    """An iterator of an election's leaders, which never goes back to an earlier one."""

    def __init__(self, succession: Bound[Succession]) -> None:
        """For internal use. Call `BlockingElection.follow` instead."""
        self._succession = succession

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Elected | None:
        return recipes.next_leader(self._succession).wait()

    def repeat(self) -> None:
        """Make the next iteration return the current leader, even if it has not changed."""
        self._succession.release_later(Succession.repeat)


class BlockingCounter:
    """A 64-bit integer that is stored under a key. It is 0 while the key is absent.

    Attributes:
        key: the key under which the counter is stored.
    """

    def __init__(self, coordination: RemoteCoordination, key: str) -> None:
        """For internal use. Call `BlockingCoordination.counter` instead."""
        self.key = key
        self._remote = coordination

    def add(self, amount: int = 1) -> int:
        """Add `amount` exactly once; return the new value."""
        return self._remote.call(lambda c: c.counter(self.key).add(amount)).wait()

    def get(self) -> int:
        """Return the current value."""
        return self._remote.call(lambda c: c.counter(self.key).get()).wait()


class BlockingQueue(Generic[V]):
    """A durable queue that delivers its oldest item first. `for` gets item after item.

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
        """For internal use. Call `BlockingCoordination.queue` instead."""
        self.name, self._type, self._has_backoff = name, kind, backoff
        self._remote, self._lease, self._loop = coordination, lease, Loop()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> BlockingItem[V]:
        self._loop.check()
        return self._loop.note(self.get())

    def put(self, value: V, *, delay: float | timedelta = 0, attempts: int = ATTEMPTS) -> int:
        """Add an item that becomes available after `delay` seconds; return its id."""
        plain = (self._type or self._remote.client).plain(value)
        return self._ask(lambda queue: queue._put(plain, delay, attempts))

    def get(
        self, *, seconds: float | timedelta = 300, timeout: float | timedelta | None = None
    ) -> BlockingItem[V]:
        """Wait for an item, and reserve it for `seconds` or until the lease ends.

        An interrupt does not use up an item's attempt. The errors are those of
        `BlockingLock.acquire`.
        """
        item = self._ask(lambda queue: queue.get(seconds=seconds, timeout=timeout), Item.leave)
        return BlockingItem(self._remote.bound(item))

    def counts(self) -> dict[str, int]:
        """Return the number of items in each state, and the number of waiting workers.

        The keys are `ready`, `delayed`, `given` (reserved by a worker), `failed` (no attempts left)
        and `waiting`.
        """
        return self._ask(WorkQueue.counts)

    def failed(self, limit: int | None = None, after: int = 0) -> list[list[Any]]:
        """Return `[id, value]` of the items without attempts left, with ids above `after`."""
        return self._ask(lambda queue: queue.failed(limit, after))

    def retry(self, id: int) -> bool:
        """Offer a failed item again, or one that waits for an attempt; return whether it was."""
        return self._ask(lambda queue: queue.retry(id))

    def drop(self, id: int) -> bool:
        """Remove a failed item; return whether `id` was a failed item."""
        return self._ask(lambda queue: queue.drop(id))

    def _ask(
        self,
        method: Callable[[WorkQueue], Awaitable[T]],
        undo: Callable[[T], object] | None = None,
    ) -> T:
        lease = inner(self._lease)
        return self._remote.call(
            lambda c: method(c._queue(self.name, self._type, lease, self._has_backoff)), undo
        ).wait()


class BlockingItem(Generic[V]):
    """One delivery of an item. `with` ends with `done`, or `back` after an exception.

    Attributes:
        queue: the name of its queue.
        id: the item's id, which is the same in each delivery.
        value: the value that was put into the queue.
        token: the fencing token, which is greater in each delivery.
        attempt: the number of this attempt, starting at 1.
        due: the scheduled date if a timer added the item, or else None.
    """

    def __init__(self, item: Bound[Item[V]]) -> None:
        """For internal use. Call `BlockingQueue.get` instead."""
        self._item, given = item, item.value
        self.queue, self.id, self.value = given.queue, given.id, given.value
        self.token, self.attempt, self.due = given.token, given.attempt, given.due
        self._finishing = given._finishing

    def __repr__(self) -> str:
        return f"<BlockingItem {self.id} of {self.queue!r}>"

    def __enter__(self) -> Self:
        entering(self).abandon = partial(recipes.abandon, self._item)
        return self

    @block_exit
    def __exit__(self, block: Block, kind: ErrorType) -> None:
        """Mark the item done, or return it to the queue if the block raised.

        Raises `LeaseLost` if the block succeeded, but the delivery had already ended.
        """
        if type(sys.exception()) is kind:
            self._finishing.note_cause(sys.exception())
        _finish(recipes.exit_call(self._item, kind))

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

    def done(self) -> bool:
        """Remove the item from the queue; return False if this delivery had already ended."""
        return self._item.release(Item.done).wait()

    def back(self, delay: float | timedelta = 0) -> bool:
        """Count a failed attempt, and make the item available again after `delay` seconds.

        An item without attempts left becomes a failed item instead. Returns False if this delivery
        had already ended.
        """
        return self._item.release(lambda item: item.back(delay)).wait()

    def leave(self) -> None:
        """Return the item to the queue without using up an attempt."""
        self._item.release(Item.leave).wait()

    def extend(self, seconds: float | timedelta) -> bool:
        """Keep the item reserved for `seconds` from now; return False if the delivery has ended."""
        return self._item.call(lambda item: item.extend(seconds)).wait()


class BlockingWatch:
    """An iterator of `KeyChange`, which has each revision once, in order and complete.

    It continues through outages. It starts when it is made, or else once the cluster answers.

    Attributes:
        key: the key or directory that is watched.
    """

    def __init__(self, watch: Bound[Watch]) -> None:
        """For internal use. Call `BlockingCoordination.watch` instead."""
        self.key = watch.value.key
        self._watch = watch
        watch.call(Watch._await_start).wait()

    def __enter__(self) -> Self:
        self._watch.call(Watch.__aenter__).wait()
        return self

    def __exit__(self, kind: ErrorType, error: object, traceback: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> KeyChange:
        """Return the next change. No change is lost if the call is interrupted."""
        try:
            return self._watch.call(Watch.__anext__, self._watch.value.put_back).wait()
        except StopAsyncIteration:
            raise StopIteration from None

    def close(self) -> None:
        """End the iteration, including a call that is waiting for a change."""
        self._watch.release_later(Watch.close)

    def put_back(self, change: KeyChange) -> None:
        """Make the next iteration return `change` again."""
        self._watch.release_later(lambda watch: watch.put_back(change))


def _of(lease: BlockingLease | None) -> LeaseOf:
    if lease is not None and not isinstance(lease, BlockingLease):
        raise BadConfiguration(f"lease is {lease!r}; pass a result of BlockingCoordination.lease()")
    return None if lease is None else lease._lease


def _finish(release: Call[None] | None) -> None:
    if release is not None:
        release.wait()
