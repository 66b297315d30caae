"""The parts of the coordination recipes that the asyncio and blocking versions share."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import TypeVar

from attrs import frozen
from twisted.internet.defer import Deferred

from raft.bridge.remote import Bound, PerProcess, RemoteClient
from raft.bridge.thread import Call
from raft.coordination import Coordination, Elected, Hold, Item, Lease, Lock
from raft.coordination.blocks import Claim, Conflict, ErrorType, LockUsers, Owner
from raft.coordination.cancellation import CLEANUP_SECONDS, report_unended
from raft.coordination.elections import Succession
from raft.coordination.leases import checked_ttl
from raft.coordination.locks import READERS
from raft.errors import AlreadyHeld, BadConfiguration, LeaseLost

T = TypeVar("T")

LeaseOf = Bound[Lease] | None


class RemoteCoordination(PerProcess[Coordination]):
    """A `Coordination` for each process, with a lease and locks of its own."""

    def __init__(self, client: RemoteClient, lease_seconds: float) -> None:
        """Raise `BadConfiguration` if `lease_seconds` is invalid or the client has no sessions."""
        if not client.has_sessions:
            raise BadConfiguration(
                "client: coordination needs a client with sessions=True, the default"
            )
        seconds = checked_ttl("lease_seconds", lease_seconds)
        super().__init__(
            lambda _: Coordination(client.get(), lease_seconds=seconds), Coordination.close
        )
        self.client = client
        # Get the thread through the client, so that the client counts as used by this process.
        self.find_thread = client.thread

    def lock(self, name: str, lease: LeaseOf) -> RemoteLock:
        """Return an exclusive lock."""
        return self._lock(Claim(self, name), lambda c: c.lock(name, lease=inner(lease)))

    def read_lock(self, name: str, lease: LeaseOf) -> RemoteLock:
        """Return the shared side of a read-write lock."""
        claim = Claim(self, name, 1, READERS, "read")
        return self._lock(claim, lambda c: c.read_lock(name, lease=inner(lease)))

    def write_lock(self, name: str, lease: LeaseOf) -> RemoteLock:
        """Return the exclusive side of a read-write lock."""
        claim = Claim(self, name, READERS, READERS)
        return self._lock(claim, lambda c: c.write_lock(name, lease=inner(lease)))

    def semaphore(self, name: str, size: int, lease: LeaseOf) -> RemoteLock:
        """Return a lock for one slot of a semaphore."""
        claim = Claim(self, name, 1, size)
        return self._lock(claim, lambda c: c.semaphore(name, size, lease=inner(lease)))

    def barrier(self, name: str, parties: int, lease: LeaseOf) -> RemoteLock:
        """Return a barrier: a lock that all its parties acquire together."""
        claim = Claim(self, name, 1, parties, "barrier")
        return self._lock(claim, lambda c: c.barrier(name, parties, lease=inner(lease)))

    def lead(self, name: str, value: object, lease: LeaseOf) -> RemoteLock:
        """Return the lock of an election."""
        shown = self.client.plain(value)
        return self._lock(
            Claim(self, name), lambda c: c.election(name, lease=inner(lease)).lead(shown)
        )

    def _lock(self, claim: Claim, make: Callable[[Coordination], Lock]) -> RemoteLock:
        return RemoteLock(self, make, LockUsers(claim))

    def bound(self, value: T) -> Bound[T]:
        """Wrap `value`, which lives in this process's background thread, in a `Bound` reference."""
        return Bound(self.thread(), value)


@frozen
class RemoteLock:
    """Creates the requests for one lock object. Each request uses its own Twisted `Lock`."""

    coordination: RemoteCoordination
    make: Callable[[Coordination], Lock]
    users: LockUsers

    def acquire(self, owner: Owner, timeout: float | timedelta | None) -> Call[Hold]:
        """Return the call that waits for the lock; raise `AlreadyHeld` if it would deadlock.

        The call itself fails with `AlreadyHeld` if `owner` asks for a second read lock while a
        writer is queued.
        """
        conflict, name = self.users.conflict(owner), self.users.claim.name
        if conflict is Conflict.CERTAIN:
            raise AlreadyHeld(name)
        if conflict is Conflict.NONE:
            return self.coordination.call(lambda c: self.make(c).acquire(timeout), Hold.release)

        async def at_once(coordination: Coordination) -> Hold:
            if (hold := await self.make(coordination).try_acquire()) is None:
                raise AlreadyHeld(f"{name}, and a writer waits for it; release it first")
            return hold

        return self.coordination.call(at_once, Hold.release)

    def try_acquire(self) -> Call[Hold | None]:
        """Return the call that takes the lock. Its result is None if the lock is taken."""
        return self.coordination.call(
            lambda c: self.make(c).try_acquire(), lambda hold: hold and hold.release()
        )


def inner(lease: LeaseOf) -> Lease | None:
    """Return the Twisted `Lease` that `lease` refers to, or None if `lease` is None.

    Raises `BadConfiguration` in a forked child, if the lease belongs to the parent process.
    """
    if lease is None:
        return None
    lease.thread()
    return lease.value


def check(held: Bound[Hold] | Bound[Lease], is_released: bool = False) -> None:
    """Raise `LeaseLost` or `LeaseInDoubt` unless a lock or lease is certainly still held.

    In a forked child, the parent's locks and leases count as lost.
    """
    if held.is_inherited:
        raise LeaseLost("it belongs to the parent process")
    held.value.check()
    if is_released:
        raise LeaseLost("it was released")


def ending(kind: ErrorType) -> ErrorType:
    """Return `BaseException` if a block ended with any exception, and None otherwise.

    A recipe that is given this type waits for its release even after `GeneratorExit`.
    """
    return None if kind is None else BaseException


def exit_call(held: Bound[Hold] | Bound[Lease] | Bound[Item], kind: ErrorType) -> Call[None] | None:
    """Return the call that exits a `with` block, or None if there is nothing to release.

    That is so for a settled item, and in a forked child, which owns nothing.
    """
    if held.is_inherited:
        return None
    value = held.value
    if isinstance(value, Item) and value.is_settled:
        return None
    return Call(held.thread(), lambda: value.__aexit__(ending(kind), None, None), is_release=True)


def abandon(held: Bound[Hold] | Bound[Lease] | Bound[Item]) -> None:
    """Release `held` in the background, after the exit of its `with` block was interrupted."""
    if (call := exit_call(held, BaseException)) is not None:
        call.abandon()


def next_leader(succession: Bound[Succession]) -> Call[Elected | None]:
    """Return a call that waits for an election's next leader.

    If the call is abandoned, the next one yields the current leader again, so none is missed.
    """
    return succession.call(Succession.__anext__, lambda _: succession.value.repeat())


def as_future(remote: Bound[T], event: Callable[[T], Deferred[None]]) -> asyncio.Future[None]:
    """Return an asyncio future for the Deferred that `event` gets from the object `remote`.

    `event` runs in the background thread. Cancelling the future cancels the Deferred.
    """
    future = asyncio.get_running_loop().create_future()
    call = remote.call(event)
    ended = call.start_async()

    def pass_on(_: object) -> None:
        if not future.done():
            try:
                future.set_result(call.outcome())
            except Exception as error:
                future.set_exception(error)

    ended.add_done_callback(pass_on)
    future.add_done_callback(lambda _: call.abandon())
    return future


async def until(
    alarm: asyncio.Future[None], work: Awaitable[T], name: str, error: Callable[[], Exception]
) -> T:
    """Await `work` in this task; if `alarm` completes first, cancel it and raise `error()`.

    That error is raised however the cancelled work ends. `name` is its lock or lease, for the log.
    """
    limit = asyncio.timeout(None)
    report: asyncio.TimerHandle | None = None

    def expire(_: object) -> None:
        nonlocal report
        # The work may have ended meanwhile.
        with suppress(RuntimeError):
            limit.reschedule(0)
            report = alarm.get_loop().call_later(CLEANUP_SECONDS, report_unended, name)

    try:
        async with limit:
            alarm.add_done_callback(expire)
            result = await work
    except Exception as cause:
        if limit.expired():
            raise error() from cause
        raise
    finally:
        alarm.remove_done_callback(expire)
        alarm.cancel()
        if report is not None:
            report.cancel()
    if limit.expired():
        raise error()
    return result


async def guard(lease: Bound[Lease], work: Awaitable[T]) -> T:
    """Await `work` on the running asyncio loop; cancel it if the lease is lost.

    It then raises `LeaseLost`, as `Lease.guard` does.
    """
    name, loss = f"lease {lease.value.id}", lease.value._loss
    if lease.is_inherited or lease.value.is_lost:
        if asyncio.iscoroutine(work):
            work.close()
        raise loss()
    return await until(as_future(lease, lambda each: each.lost), work, name, loss)
