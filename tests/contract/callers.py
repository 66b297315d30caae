"""A seeded generator of what calling programs do, and its interpreters for the three APIs.

It uses the public API only, so it runs against any release:

    python -m tests.contract.callers twisted|asyncio|blocking ADDRESS SEED...

Three things must hold, whatever the callers do: a lock has no more holders than its size, nothing
stays held when all callers have ended, and every caller ends.
"""

from __future__ import annotations

import asyncio
import random
import secrets
import sys
import threading
import time
from collections import Counter
from contextlib import AsyncExitStack, ExitStack, contextmanager, nullcontext, suppress
from typing import Any

import pytest
from attrs import Factory, define, frozen
from twisted.internet import defer
from twisted.internet.task import deferLater, react

from raft import RaftClient
from raft.aio import AsyncClient, AsyncCoordination
from raft.blocking import BlockingClient, BlockingCoordination
from raft.coordination import Coordination
from raft.errors import AlreadyHeld, LeaseInDoubt, LeaseLost, NotAppended, OutcomeUnknown, Timeout

SIZES = {"mutex": 1, "pool": 3}
FORMS = "block block stack acquire try run generator early nested item lease callback".split()
ENDINGS = "return return raise cancel".split()
LEASE_SECONDS = 5.0
END_SECONDS = 40.0
"""The time in which all callers must have ended."""


class Mistake(Exception):
    """The application's own."""


EXPECTED = (Mistake, LeaseLost, LeaseInDoubt, Timeout)


@frozen
class Caller:
    """What one task or thread does. It is cancelled, or interrupted, at its `step`-th wait."""

    form: str
    lock: str
    shares_object: bool
    ending: str
    step: int
    delay: float
    waits: int


@frozen
class Plan:
    """The callers of one run, and the number of entries after which their lease is ended."""

    callers: list[Caller]
    loses_after: int | None

    @classmethod
    def drawn(cls, seed: int, count: int = 40) -> Plan:
        rng = random.Random(seed)
        callers = [
            Caller(
                form=rng.choice(FORMS),
                lock=rng.choice(list(SIZES)),
                shares_object=rng.random() < 0.7,
                ending=rng.choice(ENDINGS),
                step=rng.randrange(8),
                delay=rng.random() * 0.02,
                waits=rng.randrange(3),
            )
            for _ in range(count)
        ]
        return cls(callers, rng.randrange(count // 4) if seed % 3 == 0 else None)


@define
class Checker:
    """Sees every entry and exit. The names of a run have a prefix of their own."""

    plan: Plan
    admin: BlockingClient
    prefix: str = Factory(lambda: secrets.token_hex(4) + "/")
    faults: Counter[str] = Factory(Counter)
    entries: int = 0
    ended: int = 0
    inside: dict[Any, str] = Factory(dict)
    revoked: set[int] = Factory(set)
    mutex: Any = Factory(threading.RLock)

    def lock(self, c: Any, name: str) -> Any:
        return c.semaphore(self.prefix + name, 3) if name == "pool" else c.lock(self.prefix + name)

    @contextmanager
    def holding(self, name: str, hold: Any):
        with self.mutex:
            self.inside[hold] = name
            valid = [
                each
                for each, held in self.inside.items()
                if held == name and each.lease.id not in self.revoked
            ]
            if len(valid) > SIZES[name]:
                self.faults["two holders"] += 1
            if self.entries == self.plan.loses_after:
                self.revoked.add(hold.lease.id)
                self.admin.write(["revoke", hold.lease.id, True])
            self.entries += 1
        try:
            yield
        finally:
            if hold.is_released:
                self.faults["another caller released the hold of a block"] += 1
            with self.mutex:
                del self.inside[hold]

    @contextmanager
    def caller(self, *cancelled: type[BaseException]):
        try:
            yield
        except (*EXPECTED, *cancelled):
            pass
        except Exception as error:
            self.faults[f"a caller got {type(error).__name__}"] += 1
        finally:
            with self.mutex:
                self.ended += 1

    @property
    def have_ended(self) -> bool:
        return self.ended == len(self.plan.callers)

    def leaks(self) -> list[Any]:
        locks = [row for row in self.admin.read(["locks", 1000]) if row[0].startswith(self.prefix)]
        queue = self.admin.read(["queue", self.prefix + "jobs"])
        keys = self.admin.read(["scan", self.prefix, 10])
        return [*locks, *keys, *(name for name in ("given", "waiting") if queue[name])]

    def verdict(self) -> dict[str, int]:
        if not self.have_ended:
            self.faults["a caller never ends"] += len(self.plan.callers) - self.ended
        elif leaks := self.leaks():
            self.faults["something stays held"] += len(leaks)
        return dict(self.faults)


@define
class AsyncProgram:
    """The callers as coroutines. Twisted and asyncio differ in `sleep`, `spawn` and `cancelled`."""

    c: Any
    checker: Checker
    sleep: Any
    spawn: Any
    cancelled: tuple[type[BaseException], ...]
    shared: dict[str, Any] = Factory(dict)

    async def run(self) -> dict[str, int]:
        checker = self.checker
        self.shared = {name: checker.lock(self.c, name) for name in SIZES}
        for caller in checker.plan.callers:
            if caller.form == "item":
                await self.c.queue(checker.prefix + "jobs").put("job", attempts=1000)
        supervisors = [self.spawn(self.supervise(each)) for each in checker.plan.callers]
        await self.until(lambda: checker.have_ended, END_SECONDS)
        await self.until(
            lambda: not checker.leaks(), 2 * LEASE_SECONDS if checker.have_ended else 0
        )
        del supervisors
        return checker.verdict()

    async def until(self, condition: Any, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while not condition() and time.monotonic() < deadline:
            await self.sleep(0.01)

    async def supervise(self, caller: Caller) -> None:
        await self.sleep(caller.delay)
        task = self.spawn(self.call(caller))
        if caller.ending == "cancel":
            # The first turn starts the task. The others find it at ever later waits.
            await self.sleep(0)
            for step in range(caller.step):
                await self.sleep(0.0005 * step**2)
            task.cancel()
        await task

    async def call(self, caller: Caller) -> None:
        own = self.checker.lock(self.c, caller.lock)
        with self.checker.caller(*self.cancelled):
            await getattr(self, f"as_{caller.form}")(
                caller, self.shared[caller.lock] if caller.shares_object else own
            )

    async def work(self, caller: Caller, hold: Any = None) -> None:
        with nullcontext() if hold is None else self.checker.holding(caller.lock, hold):
            for _ in range(caller.waits):
                await self.sleep(0.001)
        if caller.ending == "raise":
            raise Mistake

    async def as_block(self, caller: Caller, lock: Any) -> None:
        async with lock as hold:
            await self.work(caller, hold)

    async def as_stack(self, caller: Caller, lock: Any) -> None:
        async with AsyncExitStack() as stack:
            await self.work(caller, await stack.enter_async_context(lock))

    async def as_acquire(self, caller: Caller, lock: Any) -> None:
        async with await lock.acquire(0.001 + caller.delay * 10) as hold:
            await self.work(caller, hold)

    async def as_try(self, caller: Caller, lock: Any) -> None:
        if hold := await lock.try_acquire():
            async with hold:
                await self.work(caller, hold)

    async def as_run(self, caller: Caller, lock: Any) -> None:
        await lock.run(self.work, caller)

    async def as_generator(self, caller: Caller, lock: Any) -> None:
        async def rows():
            async with lock as hold:
                with self.checker.holding(caller.lock, hold):
                    yield 1
                    yield 2

        found = rows()
        try:
            await anext(found)
            await self.work(caller)
        finally:
            await found.aclose()

    async def as_early(self, caller: Caller, lock: Any) -> None:
        async with lock as hold:
            await hold.release()
            await self.sleep(0.01)

    async def as_nested(self, caller: Caller, lock: Any) -> None:
        async with self.shared["mutex"]:
            with suppress(AlreadyHeld):
                async with self.checker.lock(self.c, "mutex"):
                    self.checker.faults["two holders"] += not self.checker.revoked

    async def as_item(self, caller: Caller, lock: Any) -> None:
        async with await self.c.queue(self.checker.prefix + "jobs").get():
            await self.work(caller)

    async def as_lease(self, caller: Caller, lock: Any) -> None:
        async with self.c.lease() as lease:
            await self.c.set(f"{self.checker.prefix}{lease.id}", 1, lease=lease)
            await lease.guard(self.work(caller))

    async def as_callback(self, caller: Caller, lock: Any) -> None:
        """Call the cluster from a callback of the lease's loss."""
        async with self.c.lease() as lease:
            hold, reads = (
                await self.c.lock(f"{self.checker.prefix}{id(caller)}", lease=lease).acquire(),
                [],
            )
            lost = hold.lost
            add = getattr(lost, "add_done_callback", None) or lost.addCallback
            add(lambda _: reads.append(self.spawn(self.read())))
        await self.until(lambda: reads, END_SECONDS)
        await reads[0]

    async def read(self) -> None:
        await self.c.get("anything")


@define
class BlockingProgram:
    """The callers as threads. In place of a cancellation they get a KeyboardInterrupt."""

    c: Any
    checker: Checker
    shared: dict[str, Any] = Factory(dict)

    def run(self) -> dict[str, int]:
        checker = self.checker
        self.shared = {name: checker.lock(self.c, name) for name in SIZES}
        for caller in checker.plan.callers:
            if caller.form == "item":
                self.c.queue(checker.prefix + "jobs").put("job", attempts=1000)
        for caller in checker.plan.callers:
            threading.Thread(target=self.call, args=(caller,), daemon=True).start()
        until(lambda: checker.have_ended, END_SECONDS)
        until(lambda: not checker.leaks(), 2 * LEASE_SECONDS if checker.have_ended else 0)
        return checker.verdict()

    def call(self, caller: Caller) -> None:
        time.sleep(caller.delay)
        own = self.checker.lock(self.c, caller.lock)
        with self.checker.caller(KeyboardInterrupt):
            getattr(self, f"as_{caller.form}")(
                caller, self.shared[caller.lock] if caller.shares_object else own
            )

    def work(self, caller: Caller, hold: Any = None) -> None:
        with nullcontext() if hold is None else self.checker.holding(caller.lock, hold):
            time.sleep(0.001 * caller.waits)
        if caller.ending != "return":
            raise Mistake if caller.ending == "raise" else KeyboardInterrupt

    def as_block(self, caller: Caller, lock: Any) -> None:
        if caller.ending == "cancel":
            with interrupted_at(1 + caller.step * 11 + caller.waits * 4), lock:
                pass
        else:
            with lock as hold:
                self.work(caller, hold)

    def as_stack(self, caller: Caller, lock: Any) -> None:
        with ExitStack() as stack:
            self.work(caller, stack.enter_context(lock))

    def as_acquire(self, caller: Caller, lock: Any) -> None:
        with lock.acquire(0.001 + caller.delay * 10) as hold:
            self.work(caller, hold)

    def as_try(self, caller: Caller, lock: Any) -> None:
        if hold := lock.try_acquire():
            with hold:
                self.work(caller, hold)

    def as_run(self, caller: Caller, lock: Any) -> None:
        lock.run(self.work, caller)

    def as_generator(self, caller: Caller, lock: Any) -> None:
        """Another thread closes it, as a web server's pool does."""

        def rows():
            with lock as hold, self.checker.holding(caller.lock, hold):
                yield from range(2)

        found = rows()
        next(found)
        closer = threading.Thread(target=found.close, daemon=True)
        closer.start()
        closer.join()

    def as_early(self, caller: Caller, lock: Any) -> None:
        with lock as hold:
            hold.release()
            time.sleep(0.01)

    def as_nested(self, caller: Caller, lock: Any) -> None:
        with self.shared["mutex"], suppress(AlreadyHeld), self.checker.lock(self.c, "mutex"):
            self.checker.faults["two holders"] += not self.checker.revoked

    def as_item(self, caller: Caller, lock: Any) -> None:
        with self.c.queue(self.checker.prefix + "jobs").get():
            self.work(caller)

    def as_lease(self, caller: Caller, lock: Any) -> None:
        with self.c.lease() as lease:
            self.c.set(f"{self.checker.prefix}{lease.id}", 1, lease=lease)
            self.work(caller)

    def as_callback(self, caller: Caller, lock: Any) -> None:
        read = threading.Event()
        with self.c.lease() as lease:
            hold = self.c.lock(f"{self.checker.prefix}{id(caller)}", lease=lease).acquire()
            hold.lost.add_done_callback(lambda _: (self.c.get("anything"), read.set()))
        read.wait()


def until(condition: Any, seconds: float = 30.0) -> Any:
    deadline = time.monotonic() + seconds
    while not (found := condition()) and time.monotonic() < deadline:
        time.sleep(0.005)
    return found


IS_INTERRUPTED = pytest.mark.filterwarnings(
    "ignore:unclosed <socket:ResourceWarning",
    "ignore:coroutine .* was never awaited:RuntimeWarning",
)
"""An interrupt may come before a new socket is assigned, or before a new coroutine starts.

The garbage collector then closes it.
"""


@contextmanager
def interrupted_at(number: int):
    """Raise KeyboardInterrupt at the `number`-th point of the package at which Python would.

    Python runs signal handlers when a function begins, and after a call of a built-in one.
    """
    left = [number]

    def profile(frame: Any, event: str, _: object) -> None:
        name = frame.f_globals.get("__name__", "")
        # The finalizer of an unfinished generator counts as a call, and would swallow the error.
        if event == "call" and frame.f_code.co_name == "<genexpr>":
            return
        if event in ("call", "c_return") and name.startswith("raft."):
            left[0] -= 1
            if not left[0]:
                raise KeyboardInterrupt

    sys.setprofile(profile)
    try:
        yield
    finally:
        sys.setprofile(None)


async def with_twisted(address: str, checker: Checker) -> dict[str, int]:
    from twisted.internet import reactor

    client = RaftClient(address, timeout_seconds=END_SECONDS)
    c = Coordination(client, lease_seconds=LEASE_SECONDS)
    try:
        return await AsyncProgram(
            c,
            checker,
            sleep=lambda seconds: deferLater(reactor, seconds),
            spawn=defer.ensureDeferred,
            # A cancelled write says whether it may be applied.
            cancelled=(defer.CancelledError, NotAppended, OutcomeUnknown),
        ).run()
    finally:
        await c.close()
        await client.close()


async def with_asyncio(address: str, checker: Checker) -> dict[str, int]:
    client = AsyncClient(address, timeout_seconds=END_SECONDS)
    async with client, AsyncCoordination(client, lease_seconds=LEASE_SECONDS) as c:
        return await AsyncProgram(
            c, checker, asyncio.sleep, asyncio.create_task, (asyncio.CancelledError,)
        ).run()


def with_threads(address: str, checker: Checker) -> dict[str, int]:
    c = BlockingCoordination(address, lease_seconds=LEASE_SECONDS, timeout_seconds=END_SECONDS)
    verdict = BlockingProgram(c, checker).run()
    if checker.have_ended:
        c.close()
    return verdict


async def faults_of(api: str, address: str, plan: Plan) -> dict[str, int]:
    """Run a plan; return how often each promise was broken."""
    with BlockingClient(address, timeout_seconds=END_SECONDS) as admin:
        checker = Checker(plan, admin)
        if api == "twisted":
            found = await with_twisted(address, checker)
        elif api == "asyncio":
            found = asyncio.run(with_asyncio(address, checker))
        else:
            found = with_threads(address, checker)
    return {fault: count for fault, count in found.items() if count}


async def main(_: object, api: str, address: str, *seeds: str) -> None:
    for seed in seeds:
        print(api, seed, await faults_of(api, address, Plan.drawn(int(seed))), flush=True)


if __name__ == "__main__":
    react(main, sys.argv[1:])
