"""The web application: `uvicorn web:app`."""

import os

from billing import Billing, Plan, Subscription, UnknownCustomer
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from raft import CommandFailed, Credentials, RaftError
from raft.aio import AsyncClient
from raft.objects import AsyncProxy, Refusal


class AsyncBilling(AsyncProxy, Billing): ...


nodes = os.environ.get("RAFT_ENDPOINTS", "127.0.0.1:8001").replace(",", " ").split()
certificate = os.environ.get("RAFT_CERTIFICATE")
billing = AsyncBilling(AsyncClient(nodes, tls=Credentials(certificate) if certificate else None))
app = FastAPI()


@app.post("/subscriptions/{customer}")
async def subscribe(customer: str, plan: Plan) -> Subscription:
    return await billing.subscribe(customer, plan)


@app.get("/subscriptions/{customer}")
async def find(customer: str) -> Subscription:
    return await billing.find(customer)


@app.delete("/subscriptions/{customer}")
async def cancel(customer: str) -> None:
    await billing.cancel(customer)


@app.exception_handler(Refusal)
async def refused(_: Request, error: Refusal) -> JSONResponse:
    status = 404 if isinstance(error, UnknownCustomer) else 409
    return JSONResponse({"detail": type(error).__name__}, status)


@app.exception_handler(RaftError)
async def failed(_: Request, error: RaftError) -> JSONResponse:
    awaits_migration = getattr(error, "reason", "") == "stored-types"
    status = 400 if error.outcome == "refused" and not awaits_migration else 503
    return JSONResponse({"detail": str(error)}, 500 if isinstance(error, CommandFailed) else status)
