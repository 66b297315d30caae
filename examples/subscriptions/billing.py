from calendar import monthrange
from datetime import UTC, datetime
from decimal import Decimal

from pydantic import AwareDatetime, BaseModel, Field

from raft.objects import Durable, Refusal, Table, command, query


class Plan(BaseModel):
    price: Decimal = Field(gt=0)
    start: AwareDatetime | None = None


class Subscription(BaseModel):
    price: Decimal
    start: datetime
    is_active: bool = True
    payments: list[Decimal] = []


class Charge(BaseModel):
    customer: str
    month: int
    amount: Decimal


class AlreadySubscribed(Refusal): ...


class UnknownCustomer(Refusal): ...


def months_after(start: datetime, months: int) -> datetime:
    year, month = divmod(12 * start.year + start.month - 1 + months, 12)
    return start.replace(year, month + 1, min(start.day, monthrange(year, month + 1)[1]))


class Billing(Durable):
    subscriptions: Table[str, Subscription]

    @command
    def subscribe(self, customer: str, plan: Plan) -> Subscription:
        if customer in self.subscriptions:
            raise AlreadySubscribed(customer)
        start = plan.start or datetime.now(UTC)
        self.subscriptions[customer] = Subscription(price=plan.price, start=start)
        self.start_timer(customer, start, self.renew, customer, 1)
        return self.subscriptions[customer]

    @command
    def renew(self, customer: str, month: int) -> None:
        row = self.find(customer)
        self.enqueue("charges", Charge(customer=customer, month=month, amount=row.price))
        self.start_timer(customer, months_after(row.start, month), self.renew, customer, month + 1)

    @command
    def paid(self, charge: Charge) -> None:
        self.find(charge.customer).payments.append(charge.amount)

    @command
    def cancel(self, customer: str) -> None:
        self.find(customer).is_active = False
        self.cancel_timer(customer)

    @query
    def find(self, customer: str) -> Subscription:
        if customer not in self.subscriptions:
            raise UnknownCustomer(customer)
        return self.subscriptions[customer]
