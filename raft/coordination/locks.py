"""Locks, semaphores and barriers: a request takes a place in line, and a grant makes it a hold."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import Factory, define, evolve, field
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred, succeed
from twisted.python.failure import Failure

from raft.coordination.access import Access
from raft.coordination.deferreds import Signal, unheard
from raft.coordination.leases import Lease
from raft.coordination.waiters import AT_LOCK, PlaceInLine
from raft.errors import AlreadyHeld, LeaseInDoubt, LeaseLost, NotAppended, OutcomeUnknown, RaftError
from raft.interfaces import Value

_CANCELLED = (CancelledError, NotAppended, OutcomeUnknown)
"""How cancelled work ends; the last two if it waited for a write."""


@define(eq=False)
class Hold:
    """A lock that was granted. `async with` releases it.

    Attributes:
        name: of the lock.
        token: greater than that of each earlier grant. Pass it with every effect, and let the
            receiver refuse a token that is smaller than the greatest it has seen.
        lease: with which it ends.
        is_released: whether `release` was called.
    """

    name: str
    token: int
    lease: Lease = field(repr=False)
    _place: PlaceInLine = field(repr=False)
    is_released: bool = False
    _lost: Signal = field(factory=Signal, repr=False)
    _losing: Deferred[None] | None = field(default=None, repr=False)

    @property
    def proof(self) -> list[Value]:
        """The condition for `Coordination.commit` that is true exactly while this holds."""
        return ["held", self.name, self.token, self._place.id]

    @property
    def lost(self) -> Deferred[None]:
        """A new Deferred that fires if the lease is lost before the release; not at a doubt."""
        if self.is_released:
            return Deferred()
        if self.lease.is_lost:
            return succeed(None)
        if self._losing is None:
            self._losing = unheard(self.lease.lost.addCallback(self._lost.fire))
        return self._lost.wait()

    def check(self) -> None:
        """Read the clock; raise `LeaseLost` or `LeaseInDoubt` unless this holds for certain."""
        if self.is_released:
            raise LeaseLost(f"{self.name} was released")
        self.lease.check()

    def tell(self, value: object) -> Deferred[None]:
        """Replace the value that followers of an election see; fails with `LeaseLost` if late."""

        def told(holds: bool) -> None:
            if not holds:
                raise LeaseLost(f"{self.name} is not held any more")

        telling = self._place.access.write("tell", self.lease.id, self.name, self._place.id, value)
        return telling.addCallback(told)

    def release(self) -> Deferred[bool]:
        """Let the next in line hold; fire with whether this one held until now.

        It waits for the cluster for the lease's ttl at most, and then answers by its own clock or
        fails with `LeaseInDoubt`. The release goes on in the background, also if it is cancelled.
        """
        return succeed(False) if self.is_released else Deferred.fromCoroutine(self._release())

    async def _release(self) -> bool:
        lease, self.is_released = self.lease, True
        if self._losing is not None:
            self._losing.cancel()
        was_certain = lease.seconds_left > 0
        releasing = self._place.leave()
        if lease.is_lost:
            unheard(releasing)
            return False
        try:
            return bool(await releasing)
        except RaftError as error:
            if was_certain:
                return True
            raise LeaseInDoubt(f"the release of {self.name} has no answer") from error

    async def __aenter__(self) -> Hold:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, where: object) -> None:
        """Release; raise `LeaseLost` or `LeaseInDoubt` if the body may have run unprotected."""
        if self.is_released or kind is GeneratorExit:
            return
        if kind is not None:
            await unheard(self.release())
        elif not await self._release():
            raise LeaseLost(f"{self.name} was lost before its release")


@define(eq=False)
class Lock:
    """One user's request for a share of a name; first come, first served.

    `async with` gives a `Hold`. Ask `Coordination` for one of these for each user, or use `run`.
    """

    _access: Access = field(repr=False)
    _lease: Callable[[], Lease] = field(repr=False)
    name: str
    _share: int = 1
    _size: int = 1
    _options: dict[str, object] = Factory(dict)
    _hold: Hold | None = field(default=None, init=False)
    _is_waiting: bool = field(default=False, init=False)

    def acquire(self, timeout: float | None = None) -> Deferred[Hold]:
        """Fire when the lock is granted. A request that fails or is cancelled leaves the line.

        Raises:
            Timeout: `timeout` seconds have passed, or no lease could be opened.
            LeaseLost: the lease ended while the request waited.
            AlreadyHeld: this object holds or waits already.
        """
        return self._access.run(self._acquire(), timeout)

    def try_acquire(self) -> Deferred[Hold | None]:
        """Do as `acquire` does if the lock is free; else fire with None."""
        asking = self._ask({**self._options, "wait": False})
        return self._access.run(asking, self._lease().seconds)

    def run(self, function: Callable[..., Any], *args: object, **named: object) -> Deferred[Any]:
        """Call `function` under the lock, and fire with its result; each call stands in line.

        If the lease comes into doubt or is lost, the function's Deferred or coroutine is cancelled,
        and the call fails with `LeaseInDoubt` or `LeaseLost`. It is cancelled once, and a cancelled
        write raises a `RaftError`: a function that catches this goes on without the lock.
        """

        async def locked() -> Any:
            async with evolve(self) as hold:
                return await _while_certain(hold, maybeDeferred(function, *args, **named))

        return Deferred.fromCoroutine(locked())

    async def __aenter__(self) -> Hold:
        return await self._acquire()

    async def __aexit__(self, kind: object, error: BaseException | None, where: object) -> None:
        if self._hold is not None:
            await self._hold.__aexit__(kind, error, where)

    async def _acquire(self) -> Hold:
        hold = None
        # A place disappears only with its lease; the next request is told so.
        while hold is None:
            hold = await self._ask(self._options)
        return hold

    async def _ask(self, options: dict[str, object]) -> Hold | None:
        if self._is_waiting or (self._hold is not None and not self._hold.is_released):
            raise AlreadyHeld(self.name)
        place = PlaceInLine(self._access, self._lease(), AT_LOCK, self.name)
        self._is_waiting = True
        try:
            token = await place.take(self._share, self._size, options)
        finally:
            self._is_waiting = False
        self._hold = Hold(self.name, token, place.lease, place) if token else None
        return self._hold


def _while_certain(hold: Hold, work: Deferred[Any]) -> Deferred[Any]:
    """Cancel `work` when the hold becomes uncertain, and let it fail with the reason."""
    alarm = unheard(hold.lease.when_uncertain().addCallback(lambda _: work.cancel()))

    def ended(result: object) -> object:
        if not alarm.called:
            alarm.cancel()
        elif isinstance(result, Failure) and result.check(*_CANCELLED):
            hold.check()
            raise LeaseInDoubt(f"the work under {hold.name} was cancelled")
        return result

    return work.addBoth(ended)
