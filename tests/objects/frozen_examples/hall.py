from datetime import datetime
from decimal import Decimal
from uuid import UUID

from attrs import Factory, define, frozen

from raft.objects import Refusal, Replicated, Table, command, query


@frozen
class Booking:
    id: UUID
    price: Decimal
    at: datetime


@define
class SeatTaken(Refusal):
    seat: str


@define
class Hall(Replicated):
    seats: Table[str, Booking] = Factory(Table)
    takings: Decimal = Decimal(0)

    @command
    def book(self, seat: str, price: Decimal, at: datetime) -> Booking:
        if seat in self.seats:
            raise SeatTaken(seat)
        booking = self.seats[seat] = Booking(self.context.uuid(), price, at)
        self.takings += price
        return booking

    @command
    def cancel(self, seat: str) -> None:
        self.takings -= self.seats.pop(seat).price

    @query
    def find(self, seat: str) -> Booking | None:
        return self.seats.get(seat)
