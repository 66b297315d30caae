from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from uuid import uuid4

from raft.objects import Durable, Index, Refusal, Table, command, query


class Unavailable(Refusal): ...


@dataclass
class Order:
    seat: str
    email: str
    expires: datetime
    events: list[str]


class Tickets(Durable):
    orders: Table[str, Order]
    taken = Index[str, str, Order]("orders", lambda _, o: None if "expired" in o.events else o.seat)

    @command
    def reserve(self, seat: str, email: str, seconds: float = 600) -> str:
        if seat in self.taken:
            raise Unavailable(f"seat {seat} is taken")
        order = str(uuid4())
        expires = datetime.now(UTC) + timedelta(seconds=seconds)
        self.orders[order] = Order(seat, email, expires, ["reserved"])
        self.start_timer(order, expires, self.expire, order)
        return order

    @command
    def pay(self, order: str) -> None:
        if not self.cancel_timer(order):
            raise Unavailable(f"order {order} is not open")
        self.orders[order].events.append("paid")
        self.enqueue("mail", [order, self.orders[order].email, "Your order is paid."])

    @command
    def expire(self, order: str) -> None:
        self.orders[order].events.append("expired")
        self.enqueue("mail", [order, self.orders[order].email, "Your reservation has expired."])

    @command
    def mailed(self, order: str) -> None:
        self.orders[order].events.append("mailed")

    @query
    def history(self, order: str) -> tuple[str, ...]:
        return tuple(self.orders[order].events) if order in self.orders else ()
