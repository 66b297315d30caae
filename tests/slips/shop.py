"""The class that the tables of slips call."""

from attrs import define

from raft.blocking import BlockingItem
from raft.objects import AsyncProxy, BlockingProxy, DeferredProxy, Durable, Table, command, query
from raft.worker import Worker


@define
class Order:
    amount: int = 0


class Shop(Durable):
    orders: Table[str, Order]
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @query
    def sum(self) -> int:
        return self.total


class ForTwisted(DeferredProxy, Shop): ...


class ForAsyncio(AsyncProxy, Shop): ...


class ForThreads(BlockingProxy, Shop): ...


worker = Worker()


@worker.handler("q")
def handle(job: BlockingItem[int]) -> None: ...
