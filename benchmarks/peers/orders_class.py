"""The order service of `orders.py` as a `Durable` class, and its worker."""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal

from raft.blocking import BlockingItem
from raft.objects import BlockingProxy, Durable, Refusal, Table, command, query
from raft.worker import Worker

CUSTOMERS, ITEMS = 12_000, 5000
ADDRESS = "a" * 100


@dataclass
class Site:
    name: str
    takings: Decimal
    next_order: int


@dataclass
class Customer:
    name: str
    address: str
    balance: Decimal
    last_order: int | None


@dataclass
class Item:
    name: str
    price: Decimal


@dataclass
class Stock:
    quantity: int
    sold: int
    shelf: str


@dataclass
class Line:
    item: int
    quantity: int
    amount: Decimal


@dataclass
class Order:
    customer: int
    placed: datetime
    address: str
    total: Decimal
    lines: list[Line]


@dataclass
class Payment:
    customer: int
    paid: datetime
    amount: Decimal


class UnknownItem(Refusal): ...


class Shop(Durable):
    """A warehouse has 3,000 customers, and a district 300."""

    warehouses: Table[int, Site]
    districts: Table[int, Site]
    customers: Table[int, Customer]
    items: Table[int, Item]
    stock: Table[tuple[int, int], Stock]
    orders: Table[tuple[int, int], Order]
    payments: Table[int, Payment]
    mailed: Table[int, datetime]
    next_payment: int = 0

    @command
    def open(self, orders: int) -> None:
        zero = Decimal(0)
        self.warehouses.update(dict.fromkeys(range(4), Site("w" * 20, zero, 0)))
        self.districts.update(dict.fromkeys(range(40), Site("d" * 20, zero, orders)))
        self.customers.update(
            dict.fromkeys(range(CUSTOMERS), Customer("c" * 20, ADDRESS, zero, None))
        )
        self.items.update((n, Item("i" * 24, Decimal(100 + n) / 100)) for n in range(ITEMS))
        self.stock.update((divmod(n, ITEMS), Stock(50, 0, "s" * 24)) for n in range(4 * ITEMS))

    @command
    def load(self, start: int, end: int) -> None:
        lines = [Line(item, 1, Decimal("9.90")) for item in range(3)]
        for number in range(start, end):
            order = Order(number % CUSTOMERS, datetime.now(UTC), ADDRESS, Decimal("29.70"), lines)
            self.orders[order.customer // 300, number] = order

    @command
    def new_order(self, buyer: int, items: list[int], counts: list[int]) -> Decimal:
        district, customer = self.districts[buyer // 300], self.customers[buyer]
        customer.last_order = district.next_order = district.next_order + 1
        order = Order(buyer, datetime.now(UTC), customer.address, Decimal(0), [])
        for item, count in zip(items, counts, strict=True):
            if (found := self.items.get(item)) is None:
                raise UnknownItem(item)
            stock = self.stock[buyer // 3000, item]
            stock.quantity = (stock.quantity - count + 81) % 91 + 10
            stock.sold += count
            order.lines.append(line := Line(item, count, count * found.price))
            order.total += line.amount
        self.orders[buyer // 300, district.next_order] = order
        return order.total

    @command
    def pay(self, buyer: int, amount: Decimal) -> Decimal:
        self.warehouses[buyer // 3000].takings += amount
        self.districts[buyer // 300].takings += amount
        self.next_payment += 1
        self.payments[self.next_payment] = Payment(buyer, datetime.now(UTC), amount)
        customer = self.customers[buyer]
        customer.balance -= amount
        return customer.balance

    @query
    def status(self, buyer: int) -> list[Line]:
        number = self.customers[buyer].last_order
        return [] if number is None else self.orders[buyer // 300, number].lines

    @query
    def report(self) -> dict[int, Decimal]:
        sums: dict[int, Decimal] = {}
        for order in self.orders.values():
            sums[order.customer % 100] = sums.get(order.customer % 100, 0) + order.total
        return sums

    @query
    def report_columns(self) -> dict[int, Decimal]:
        sums: dict[int, Decimal] = {}
        for customer, total in self.orders.columns("customer", "total"):
            sums[customer % 100] = sums.get(customer % 100, 0) + total
        return sums

    @command
    def put_jobs(self, queue: str, start: int, end: int) -> None:
        for number in range(start, end):
            self.enqueue(queue, number)

    @command
    def mark_mailed(self, number: int) -> None:
        self.mailed[number] = datetime.now(UTC)

    @query
    def mailed_count(self) -> int:
        return len(self.mailed)

    @query
    def sums(self) -> list[Decimal]:
        sites = self.warehouses, self.districts
        found = [sum(each.takings for each in table.values()) for table in sites]
        found.append(sum(each.quantity * each.sold for each in self.stock.values()))
        return [*map(Decimal, [*found, len(self.orders), len(self.payments), sum(self.mailed)])]


class RemoteShop(BlockingProxy, Shop): ...


def mixed_calls(seed: int, buyers: range, count: int) -> Iterator[tuple[str, dict[str, object]]]:
    """Yield the method and the arguments of each call of the mix."""
    rng, buyer = random.Random(seed), buyers[0]
    for name in rng.choices(["new_order", "pay", "status"], [45, 43, 12], k=count):
        given: dict[str, object] = {}
        if name != "status":
            buyer = rng.choice(buyers)
        if name == "new_order":
            items = sorted(rng.sample(range(ITEMS), rng.randint(5, 15)))
            items[-1] += ITEMS * (rng.random() < 0.01)
            given = {"items": items, "counts": [rng.randint(1, 10) for _ in items]}
        elif name == "pay":
            given = {"amount": Decimal(rng.randint(100, 500_000)) / 100}
        yield name, {"buyer": buyer, **given}


worker = Worker(concurrency=32)


@worker.handler("backlog")
def mail(job: BlockingItem[int], shop: RemoteShop) -> None:
    shop.using(finishing=job).mark_mailed(job.value)
