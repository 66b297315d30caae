"""Sell each seat once, from any number of workers: uvicorn --workers 4 with_fastapi:app"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

from raft.aio import AsyncClient, AsyncCoordination

NODES = os.environ.get("RAFT_ENDPOINTS", "127.0.0.1:8001").replace(",", " ").split()

client = AsyncClient(NODES, timeout_seconds=10)
coordination = AsyncCoordination(client)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with client, coordination:  # the end of the worker releases its locks
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/{show}")
async def sell(show: str) -> dict[str, int]:
    async with coordination.lock(show) as hold:
        sold = await coordination.get(f"sold/{show}")
        seat = 1 if sold is None else sold.value + 1
        is_sold, _ = await coordination.commit([hold.proof], [["set", f"sold/{show}", seat]])
    if not is_sold:
        raise HTTPException(503, "the lock was lost")
    return {"seat": seat}
