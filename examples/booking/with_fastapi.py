"""A FastAPI application with a node inside: `RAFT_CONFIG=node1.toml uvicorn with_fastapi:app`.

Run one worker for each node: a data directory belongs to one process.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from decimal import Decimal

import msgspec
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from hall import Hall, SeatTaken

from raft import RaftError
from raft.aio import AsyncNode
from raft.objects import AsyncProxy


class RemoteHall(AsyncProxy, Hall): ...


node = AsyncNode(os.environ["RAFT_CONFIG"], Hall())
hall = RemoteHall(node)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with node:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/seats/{seat}")
async def book(seat: str) -> object:
    return msgspec.to_builtins(await hall.book(seat, Decimal("12.50"), datetime.now(UTC)))


@app.get("/seats/{seat}")
async def find(seat: str) -> object:
    return msgspec.to_builtins(await hall.find(seat))


@app.exception_handler(RaftError)
async def failed(_: Request, error: RaftError) -> JSONResponse:
    awaits_migration = getattr(error, "reason", "") == "stored-types"
    status = 400 if error.outcome == "refused" and not awaits_migration else 503
    return JSONResponse({"detail": str(error)}, 409 if isinstance(error, SeatTaken) else status)
