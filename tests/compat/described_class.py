"""The class of `release-1.json`, which has each part of that format. Do not edit it."""

import enum
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Generic, Literal, NamedTuple, NotRequired, Optional, TypedDict, TypeVar

from raft.blocking import BlockingItem
from raft.objects import Durable, Index, Refusal, Table, command, query
from raft.worker import Worker

T = TypeVar("T")


class Status(enum.Enum):
    OPEN = 1
    PAID = 2


class Key(NamedTuple):
    shop: str
    number: int


class Extras(TypedDict):
    gift: NotRequired[bool]


@dataclass
class Page(Generic[T]):
    items: list[T]


@dataclass
class Part:
    parts: "list[Part]"


@dataclass
class Order:
    buyer: str
    part: Part
    extras: Extras
    due: str | date | None = None
    file: Optional[PurePosixPath] = None  # noqa: UP045
    size: Literal["s", "m", b"l"] = "s"
    price: Decimal = Decimal("1.50")
    seal: bytes = b"\xff"
    status: Status = Status.OPEN
    tags: set[str] = field(default_factory=lambda: {"née", "b", "c", "d"})


@dataclass
class Mail:
    to: str


@dataclass
class Sms:
    number: int


class Missing(Refusal): ...


@dataclass
class Sold(Missing):
    number: int
    reason: str = ""


class Shop(Durable, version=2, renamed={"Order.buyer": "customer", "find": "get", "Sold": "Out"}):
    orders: Table[Key, Order]
    count: int = 0
    by_buyer = Index[str, Key, Order]("orders", lambda _, order: order.buyer, unique=True)

    @command
    def place(self, key: Key, order: Order, *notes: str, is_urgent: bool = False) -> None:
        self.enqueue("mail", Mail(order.buyer))
        job = Sms(key.number)
        self.enqueue("texts", job)

    @query
    def find(self, keys: Page[Key]) -> Page[Order]:
        return Page([self.orders[each] for each in keys.items])


worker = Worker()


@worker.handler("mail")
def send(job: BlockingItem[Mail | int]) -> None: ...
