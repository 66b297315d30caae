"""The application of test_guide.py. Its later releases are edits of this file.

As a program, it places orders from a given number on, and prints each that was acknowledged.
"""

import sys
import time
from dataclasses import dataclass

from raft import Credentials, RaftError
from raft.blocking import BlockingClient, BlockingItem
from raft.objects import BlockingProxy, Durable, Table, command, query
from raft.worker import Worker


@dataclass
class Order:
    price: str


class Shop(Durable):
    orders: Table[int, Order]
    mailed: int = 0

    @command
    def place(self, number: int, order: Order) -> None:
        self.orders[number] = order

    @command
    def mail(self) -> None:
        self.enqueue("mail", 1)

    @command
    def mark_mailed(self) -> None:
        self.mailed += 1

    @query
    def mailed_count(self) -> int:
        return self.mailed

    @query
    def numbers(self) -> list[int]:
        return list(self.orders)


class RemoteShop(BlockingProxy, Shop): ...


worker = Worker()


@worker.handler("mail")
def send(job: BlockingItem[int], shop: RemoteShop) -> None:
    shop.using(finishing=job).mark_mailed()


if __name__ == "__main__":
    first, *addresses = sys.argv[1:]
    with BlockingClient(addresses, tls=Credentials("orders/tls/writer.pem")) as client:
        for number in range(int(first), int(first) + 100_000):
            try:
                client.write(["place", {"number": number, "order": {"price": "1"}}], timeout=30)
                print(number, flush=True)
            except RaftError as error:
                print(f"failed: {error!r}", flush=True)
            time.sleep(0.05)
