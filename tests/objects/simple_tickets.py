"""A ticket service like that of the examples, which a node can import by itself."""

from attrs import Factory, define

from raft.objects import AsyncProxy, BlockingProxy, Durable, Refusal, Table, command, query


class Unavailable(Refusal): ...


@define
class Tickets(Durable):
    seats: Table[str, str] = Factory(Table)  # the order that has the seat
    emails: Table[str, str] = Factory(Table)  # by order
    events: Table[str, tuple[str, ...]] = Factory(Table)  # by order

    @command
    def reserve(self, seat: str, email: str, seconds: float = 600) -> str:
        if seat in self.seats:
            raise Unavailable(f"seat {seat} is taken")
        order = self.seats[seat] = str(self.context.uuid())
        self.emails[order], self.events[order] = email, ("reserved",)
        self.start_timer(order, seconds, self.expire, order, seat)
        return order

    @command
    def pay(self, order: str) -> None:
        if not self.cancel_timer(order):
            raise Unavailable(f"order {order} is not open")
        self.events[order] += ("paid",)
        self.enqueue("mail", [order, self.emails[order], "Your order is paid."])

    @command
    def expire(self, order: str, seat: str) -> None:
        del self.seats[seat]
        self.events[order] += ("expired",)
        self.enqueue("mail", [order, self.emails[order], "Your reservation has expired."])

    @command
    def mailed(self, order: str) -> None:
        self.events[order] += ("mailed",)

    @query
    def history(self, order: str) -> tuple[str, ...]:
        return self.events.get(order, ())


class RemoteTickets(BlockingProxy, Tickets): ...


class AsyncTickets(AsyncProxy, Tickets): ...
