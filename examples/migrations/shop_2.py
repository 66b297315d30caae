"""The second release of the shop, which converts the prices and adds an index."""

from dataclasses import dataclass
from decimal import Decimal

from raft.objects import Durable, Table, command, convert_rows, migration, query


@dataclass
class Order:
    customer: str
    price: Decimal


class Shop(Durable, version=2):
    orders: Table[int, Order]
    by_customer: Table[tuple[str, int], None]

    @migration(2)
    def convert_prices(self) -> None:
        convert_rows(self.orders, lambda row: Order(row["customer"], Decimal(row["price"])))
        for number, order in self.orders.items():
            self.by_customer[order.customer, number] = None

    @command
    def place(self, number: int, order: Order) -> None:
        if (replaced := self.orders.get(number)) is not None:
            del self.by_customer[replaced.customer, number]
        self.orders[number] = order
        self.by_customer[order.customer, number] = None

    @query
    def find(self, number: int) -> Order | None:
        return self.orders.get(number)

    @query
    def spent_by(self, customer: str) -> Decimal:
        found = self.by_customer.starting_with((customer,))
        return sum((self.orders[number].price for (_, number), _ in found), Decimal(0))
