"""A `Durable` class with timers and jobs."""

from __future__ import annotations

from attrs import Factory, define

from raft.objects import Durable, Refusal, Table, command, query


@define
class Taken(Refusal):
    seat: str


@define
class Hall(Durable):
    seats: Table[str, str] = Factory(Table)
    late: Table[str, float] = Factory(Table)

    @command
    def reserve(self, seat: str, name: str, seconds: float = 600) -> None:
        self.start_timer(seat, seconds, self.expire, seat, due=self.context.time + seconds)
        if seat in self.seats:
            self.enqueue("mail", "never sent")
            raise Taken(seat)
        self.seats[seat] = name

    @command
    def pay(self, seat: str) -> bool:
        return self.cancel_timer(seat)

    @command
    def expire(self, seat: str, due: float) -> None:
        name = self.seats.pop(seat)
        self.late[seat] = self.context.time - due
        self.enqueue("mail", {"seat": seat})
        if name == "refuses":
            raise Taken(seat)
        if name == "fails":
            raise KeyError

    @command
    def rename(self, seat: str, name: str) -> None:
        self.seats[seat] = name

    @command
    def flood(self, count: int) -> None:
        self.seats["flood"] = ""
        for number in range(count):
            self.enqueue("mail", number)

    @command
    def try_to_reserve(self, seat: str) -> None:
        try:
            self.reserve(seat, "second", 1)
        except Taken:
            self.enqueue("mail", "sorry")

    @command
    def get(self, key: str) -> str:
        return key

    @query
    def holder(self, seat: str) -> str | None:
        return self.seats.get(seat)

    @query
    def lateness(self) -> list[float]:
        return list(self.late.values())
