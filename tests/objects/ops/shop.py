"""A class with everything that the status shows."""

import time
from datetime import timedelta

from raft.objects import Durable, Index, Refusal, Table, command, query, start_pass


class Closed(Refusal):
    pass


class Shop(Durable):
    users: Table[int, str]
    by_name = Index[str, int, str]("users", lambda _, name: name)
    runs: tuple[str, ...] = ()

    @command
    def fill(self, count: int, width: int = 1) -> None:
        self.users.clear()
        self.users.update({key: f"secret {key:{width}}" for key in range(count)})

    @command
    def mail(self, queue: str, count: int = 1, delay: float = 0) -> None:
        for _ in range(count):
            self.enqueue(queue, "secret", delay=delay)

    @command
    def bill(self, key: int) -> None:
        if key == 1:
            raise Closed
        if key > 4:
            raise ValueError("secret")
        self.runs += ("bill",)

    @command
    def bill_all(self, name: str) -> None:
        start_pass(name, self.users, self.bill)

    @command
    def bill_later(self) -> None:
        self.start_timer("later", 30, self.bill, 0)

    @command(every=timedelta(hours=1))
    def hourly(self) -> None:
        self.runs += ("hourly",)

    @query
    def report(self, seconds: float = 0) -> list[str]:
        time.sleep(seconds)
        return sorted(self.runs)
