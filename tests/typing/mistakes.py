"""Strict mypy and pyright must reject each line that says so, and no other: see check.py."""

from contextlib import AsyncExitStack, ExitStack

import raft
from raft import blocking
from raft.aio import AsyncClient, AsyncCoordination
from raft.blocking import BlockingClient, BlockingCoordination


async def double(number: int) -> int:
    return 2 * number


async def with_asyncio(client: AsyncClient, c: AsyncCoordination) -> int:
    AsyncClient("a:1", timeout=3)  # rejected
    await client.wirte(["set", "a", 1])  # rejected
    await client.write(["set", "a", 1], "soon")  # rejected
    client.write(["set", "a", 1])  # rejected
    await c.lock("l").run(double, "two")  # rejected
    with c.lock("l"):  # rejected
        pass
    async with AsyncExitStack() as stack, c.lock("l") as hold, await c.queue("q").get() as item:
        await stack.enter_async_context(c.semaphore("s", 2))
        hold.release()  # rejected
        print(hold.tokn)  # rejected
        async for change in c.watch("k"):
            print(change.revision + item.attempt)
    return hold.token + await c.lock("l").run(double, 2)


def with_threads(client: BlockingClient, c: BlockingCoordination) -> int:
    BlockingCoordination("a:1", tiemout_seconds=3)  # rejected
    client.read(["get", "a"], consistancy="local")  # rejected
    c.lock(7)  # rejected
    c.lock("l").try_acquire().release()  # rejected
    with ExitStack() as stack, c.lease() as lease, c.lock("l", lease=lease) as hold:
        stack.enter_context(c.queue("q").get())
        hold.chek()  # rejected
    return hold.token + c.lock("l").run(len, "text")


print(raft.RaftClient, blocking.BlockingLock)
print(raft.RaftClinet)  # rejected
print(blocking.BlockingClinet)  # rejected
