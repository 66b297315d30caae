"""A shop with its worker and its caller, as source that a test edits."""

from tests.objects.loading import load

SOURCE = """
import pydantic
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from raft.blocking import BlockingItem
from raft.worker import Worker

class Status(enum.Enum):
    OPEN = 1
    PAID = 2

@dataclass
class Address:
    street: str

@dataclass(kw_only=True)
class Order:
    customer: str
    price: str
    address: Address
    status: Status = Status.OPEN
    note: str = ""

@dataclass
class Filter:
    least: int = 0

@dataclass
class Mail:
    to: str

class Unknown(Refusal): ...

class App(Durable):
    orders: Table[int, Order]
    visits: Table[int, int]
    by_name = Index[str, int, Order]("orders", lambda _, it: it.customer)

    @command
    def place(self, number: int, order: Order) -> None:
        self.orders[number] = order
        self.enqueue("mail", Mail(to="ada"))
        self.start_timer("reminder", 86_400, self.remind, number)

    @command
    def remind(self, key: int) -> None: ...

    @command
    def visit(self, day: date) -> int:
        self.visits[0] = 1
        return 1

    @query
    def find(self, number: int) -> Order:
        if number not in self.orders:
            raise Unknown(number)
        return self.orders[number]

    @query
    def count(self, wanted: Filter) -> int:
        return wanted.least
    # methods

worker = Worker()

@worker.handler("mail")
def send(job: BlockingItem[Mail]) -> None:
    assert job.value.to == "ada"
# handlers

def use(app, is_free):
    order = Order(customer="ada", price="9.50", address=Address("A"), note="n", status=Status.PAID)
    for number in 1, 9:
        try:
            app.find(number)
        except Refusal as error:
            # This process has the classes of both releases.
            assert "Unknown" in [each.__name__ for each in type(error).__mro__]
    app.place(1, Order(**vars(order) | {"address": Address("B")}))
    app.place(1, order)
    assert app.find(1) == order or not is_free
    assert app.visit(date(2030, 1, 2)) == 1
    assert app.count(Filter(least=3)) == 3
    # calls
"""


def shop(*edits):
    """Load the shop after some edits. Each is a text, and then what replaces it."""
    source = SOURCE
    for old, new in zip(edits[::2], edits[1::2], strict=True):
        assert old in source, old
        source = source.replace(old, new)
    module = load(source, keeps_source := "fee: int" in source)
    if keeps_source:
        # Only the source shows that a default is a constant.
        module.__file__ = module.__name__
    return module


def keywords(text):
    return "App(Durable", f"App(Durable, {text}"


def method(*lines):
    return "# methods", "\n    ".join([*lines, "# methods"])


def call(line):
    return "# calls", f"{line}\n    # calls"


def migration(body):
    return *keywords("version=2"), *method("@migration(2)", f"def convert(self): {body}")
