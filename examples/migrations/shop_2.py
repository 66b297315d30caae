"""The second release of the shop, which converts the prices and adds an index."""

from dataclasses import dataclass
from decimal import Decimal

from raft.objects import Durable, Index, Table, command, convert_rows, migration, query


@dataclass
class Order:
    customer: str
    price: Decimal


class Shop(Durable, version=2):
    orders: Table[int, Order]
    by_customer = Index[str, int, Order]("orders", lambda _, order: order.customer)

    @migration(2)
    def convert_prices(self) -> None:
        convert_rows(self.orders, lambda row: {"price": Decimal(row.price)})

    @command
    def place(self, number: int, order: Order) -> None:
        self.orders[number] = order

    @query
    def find(self, number: int) -> Order | None:
        return self.orders.get(number)

    @query
    def spent_by(self, customer: str) -> Decimal:
        return sum((order.price for _, order in self.by_customer.find(customer)), Decimal(0))
