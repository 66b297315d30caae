"""Three tasks take turns under a lock: python with_asyncio.py ADDRESS..."""

import asyncio
import sys

from raft.aio import AsyncClient, AsyncCoordination


async def visit(coordination: AsyncCoordination) -> None:
    async with coordination.lock("visits") as hold:
        visits = await coordination.counter("visits").get()
        await coordination.commit([hold.proof], [["set", "visits", visits + 1]])


async def main(addresses: list[str]) -> None:
    client = AsyncClient(addresses, timeout_seconds=30)
    async with client, AsyncCoordination(client) as coordination:
        await client.write(["set", "visits", 0])
        await asyncio.gather(*(visit(coordination) for _ in range(3)))
        print("visits", await coordination.counter("visits").get())


asyncio.run(main(sys.argv[1:]))
