from tickets import Tickets

from raft.blocking import BlockingItem
from raft.objects import BlockingProxy
from raft.worker import Worker

worker = Worker()


class RemoteTickets(BlockingProxy, Tickets): ...


@worker.handler("mail")
def mail(job: BlockingItem[list[str]], tickets: RemoteTickets) -> None:
    order, email, text = job.value
    print(f"To: {email}\nMessage-ID: <{order}@shop.example>\n\n{text}", flush=True)  # send it here
    tickets.using(finishing=job).mailed(order)
