"""A small `Durable` class in two versions."""

from __future__ import annotations

from attrs import Factory, define, frozen

from raft.objects import Durable, Table, command, migration, query


@frozen
class Sale:
    price: int


@define
class Till(Durable):
    total: int = 0
    sales: Table[int, Sale] = Factory(Table)

    @command
    def sell(self, price: int) -> None:
        self.total += price
        self.sales[len(self.sales)] = Sale(price)

    @command
    def reset(self) -> None:
        self.total = 0

    @query
    def takings(self) -> int:
        return self.total


@define
class LargerTill(Till, version=2):
    extra: int = 0

    @migration(2)
    def fill(self) -> None:
        self.extra = 1
