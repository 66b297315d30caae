"""The recipes of the manual. `c` is a `Coordination`; test_recipes.py runs them."""

import sqlite3
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

from raft.coordination import GONE, Coordination, Hold
from raft.errors import LeaseInDoubt, LeaseLost, Timeout


async def report(
    c: Coordination, build: Callable[[], Awaitable[int]], db: sqlite3.Connection
) -> None:
    async with c.lock("report") as hold:
        rows = await build()
        hold.check()
        update = "UPDATE report SET rows = ?, fence = ? WHERE fence <= ?"
        with db:
            db.execute(update, (rows, hold.token, hold.token))
        await c.commit([hold.proof], then=[["set", "report/rows", rows]])


async def lead(
    c: Coordination, address: str, serve: Callable[[Hold], Coroutine[Any, Any, None]]
) -> None:
    while True:  # campaign again after an outage
        with suppress(LeaseInDoubt, LeaseLost, Timeout):
            async with c.lease() as lease:
                hold = await c.election("scheduler", lease=lease).lead(value=address).acquire()
                lease.when_uncertain().addCallback(lambda _: lease.abandon())
                return await lease.guard(serve(hold))  # cancels it when the lease ends


async def follow(c: Coordination, connect: Callable[[object], None]) -> None:
    async for leader in c.election("scheduler").follow():
        connect(leader.value if leader else None)


async def load(c: Coordination, load_my_part: Callable[[], Awaitable[object]]) -> None:
    async with c.barrier("load", parties=3):
        await load_my_part()


async def double(c: Coordination) -> int:
    done = False
    while not done:
        entry = await c.get("config/size")
        size, revision = (entry.value, entry.revision) if entry else (1, 0)
        done, _ = await c.commit(
            [["revision", "config/size", "==", revision]],
            then=[["set", "config/size", size * 2]],
        )
    return await c.counter("doublings").add(1)


async def mirror(c: Coordination, settings: dict[str, object]) -> None:
    async for change in c.watch("config/", reload=True):
        if change.reset:
            settings.clear()
        for key, value in change.items:
            if value is GONE:
                settings.pop(key, None)
            else:
                settings[key] = value


async def deliver(c: Coordination, send: Callable[[object], Awaitable[object]]) -> None:
    async with await c.queue("mail").get() as item:  # an exception gives it back
        receipt = await send(item.value)
        await c.commit([item.proof], then=[["set", f"sent/{item.id}", receipt], item.finish])


async def nightly(c: Coordination) -> None:
    job = ["put", "jobs", "report"]
    await c.schedule("nightly", cron="0 3 * * *", zone="Europe/Berlin", operation=job)


async def allow(c: Coordination, user: str, limit: int = 100, seconds: float = 60) -> bool:
    key = f"rate/{user}"
    is_first, (count,) = await c.commit(
        [["revision", key, "==", 0]],
        then=[["set", key, 1, {"ttl": seconds}]],
        otherwise=[["add", key, 1]],
    )
    return (1 if is_first else int(count)) <= limit


async def announce(c: Coordination, service: str, address: str) -> None:
    while True:  # an outage may end the lease
        with suppress(LeaseLost, Timeout):
            async with c.lease(seconds=10) as lease:
                await c.set(f"services/{service}/{lease.id}", address, lease=lease)
                await lease.lost


async def discover(c: Coordination, service: str) -> list[str]:
    return sorted({address for _, address, _ in await c.scan(f"services/{service}/")})
