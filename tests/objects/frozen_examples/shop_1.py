from attrs import Factory, define, frozen

from raft.objects import Replicated, Table, command


@frozen
class Order:
    name: str
    price: str
    items: tuple[str, ...]


@define
class Shop(Replicated):
    orders: Table[int, Order] = Factory(Table)

    @command
    def place(self, number: int, order: Order) -> None:
        self.orders[number] = order
