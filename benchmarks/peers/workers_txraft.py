"""The application of `workers.py` for `raft worker`."""

from collections.abc import Callable

from workers_job import CONCURRENCY, run

from raft.blocking import BlockingClient, BlockingItem
from raft.objects import BlockingProxy, Durable, command
from raft.worker import Worker


class Shop(Durable):
    @command
    def put(self, number: int) -> None:
        self.enqueue("jobs", number)


class RemoteShop(BlockingProxy, Shop): ...


worker = Worker(concurrency=CONCURRENCY)


@worker.handler("jobs")
def handle(job: BlockingItem[int]) -> None:
    run(job.value)


def connect(addresses: list[str]) -> Callable[[int], object]:
    """Return the function that puts a job."""
    return RemoteShop(BlockingClient(addresses, timeout_seconds=60)).put
