from collections.abc import Callable

from tickets import Tickets

from raft.blocking import BlockingCoordination
from raft.objects import BlockingProxy


class RemoteTickets(BlockingProxy, Tickets): ...


def mail_one(tickets: RemoteTickets, c: BlockingCoordination, send: Callable[..., object]) -> None:
    with c.queue("mail").get() as job:  # an exception gives it back
        order, email, text = job.value
        send(email, text, idempotency_key=order)
        tickets.using(finishing=job).mailed(order)
