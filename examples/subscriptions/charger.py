"""The worker that charges the renewals: `raft worker charger:worker`. Run as many as you like."""

from decimal import Decimal

from billing import Billing, Charge

from raft.blocking import BlockingItem
from raft.objects import BlockingProxy
from raft.worker import Worker

worker = Worker()


class RemoteBilling(BlockingProxy, Billing): ...


def pay(amount: Decimal, idempotency_key: str) -> None:
    """Call your payment provider here."""
    print(f"Charged {amount} for {idempotency_key}\n", end="", flush=True)


@worker.handler("charges")
def collect(job: BlockingItem[Charge], billing: RemoteBilling) -> None:
    charge = job.value
    pay(charge.amount, idempotency_key=f"{charge.customer}/{charge.month}")
    billing.using(finishing=job).paid(charge)
