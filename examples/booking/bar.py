"""A hall whose guests order drinks to their seats: `raft dev bar:HallWithBar`."""

from dataclasses import dataclass
from uuid import UUID, uuid4

from hall import Hall

from raft.objects import Index, Table, command


@dataclass
class Order:
    seat: str
    drink: str


class HallWithBar(Hall):
    orders: Table[UUID, Order]
    # Only a booked seat can order, and `cancel` is refused for a seat that waits for a drink.
    by_seat = Index[str, UUID, Order]("orders", lambda _, order: order.seat, references="seats")

    @command
    def order(self, seat: str, drink: str) -> UUID:
        id = uuid4()
        self.orders[id] = Order(seat, drink)
        return id

    @command
    def serve(self, id: UUID) -> None:
        del self.orders[id]
