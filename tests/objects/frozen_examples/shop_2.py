from decimal import Decimal

from attrs import Factory, define, frozen

from raft.objects import Replicated, Table, command, migration, query


@frozen
class Order:
    name: str
    price: str
    items: tuple[str, ...]


@frozen
class Purchase:
    customer: str  # another name
    price: Decimal  # another type


@define
class Shop(Replicated, version=2, retired=["orders"]):
    orders: Table[int, Order] = Factory(Table)
    purchases: Table[int, Purchase] = Factory(Table)
    items: Table[tuple[int, int], str] = Factory(Table)  # split off, by number and position
    by_customer: Table[tuple[str, int], None] = Factory(Table)  # a secondary index

    @migration(2)
    def convert_orders(self) -> None:
        for number, order in self.orders.items():
            self.store(number, order)

    @command
    def place(self, number: int, order: Order) -> None:
        if self.active_version < 2:
            self.orders[number] = order
        else:
            self.store(number, order)

    def store(self, number: int, order: Order) -> None:
        if (old := self.purchases.get(number)) is not None:
            del self.by_customer[old.customer, number]
            for key, _ in self.items.starting_with((number,)):
                del self.items[key]
        self.purchases[number] = Purchase(order.name, Decimal(order.price))
        self.items.update(((number, at), item) for at, item in enumerate(order.items))
        self.by_customer[order.name, number] = None

    @query
    def spent_by(self, customer: str) -> list[Decimal]:
        if self.active_version < 2:
            return [Decimal(each.price) for each in self.orders.values() if each.name == customer]
        found = self.by_customer.starting_with((customer,))
        return [self.purchases[number].price for (_, number), _ in found]
