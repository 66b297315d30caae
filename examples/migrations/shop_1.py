"""The first release of a shop, whose prices are strings."""

from dataclasses import dataclass

from raft.objects import Durable, Table, command, query


@dataclass
class Order:
    customer: str
    price: str


class Shop(Durable):
    orders: Table[int, Order]

    @command
    def place(self, number: int, order: Order) -> None:
        self.orders[number] = order

    @query
    def find(self, number: int) -> Order | None:
        return self.orders.get(number)
