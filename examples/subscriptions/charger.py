"""The worker that charges the renewals: `python charger.py`. Run as many as you like."""

import logging
import os
from collections.abc import Callable
from decimal import Decimal

from billing import Billing, Charge

from raft.blocking import BlockingClient, BlockingCoordination
from raft.objects import BlockingProxy


class RemoteBilling(BlockingProxy, Billing): ...


def pay(amount: Decimal, idempotency_key: str) -> None:
    """Call your payment provider here."""
    print(f"Charged {amount} for {idempotency_key}", flush=True)


def charge_one(billing: RemoteBilling, c: BlockingCoordination, pay: Callable[..., None]) -> None:
    with c.queue("charges", Charge).get() as job:
        charge = job.value
        pay(charge.amount, idempotency_key=f"{charge.customer}/{charge.month}")
        billing.using(finishing=job).paid(charge)


if __name__ == "__main__":
    nodes = os.environ.get("RAFT_ENDPOINTS", "127.0.0.1:8001").split()
    billing = RemoteBilling(BlockingClient(nodes, timeout_seconds=60))
    with BlockingCoordination(nodes, timeout_seconds=60, lease_seconds=60) as c:
        while True:
            try:
                charge_one(billing, c, pay)
            except Exception:
                logging.getLogger(__name__).exception("A charge has failed")
