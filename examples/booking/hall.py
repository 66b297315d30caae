from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from uuid import UUID, uuid4

from raft.objects import Durable, Refusal, Table, command, query


@dataclass
class Booking:
    id: UUID
    price: Decimal
    at: datetime


@dataclass
class SeatTaken(Refusal):
    seat: str


class Hall(Durable):
    seats: Table[str, Booking]
    takings: Decimal = Decimal(0)

    @command
    def book(self, seat: str, price: Decimal, at: datetime) -> Booking:
        if seat in self.seats:
            raise SeatTaken(seat)
        booking = self.seats[seat] = Booking(uuid4(), price, at)
        self.takings += price
        return booking

    @command
    def cancel(self, seat: str) -> None:
        self.takings -= self.seats.pop(seat).price

    @query
    def find(self, seat: str) -> Booking | None:
        return self.seats.get(seat)
