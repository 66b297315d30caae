"""A `Durable` class with an index, a schedule, a pass and jobs."""

from dataclasses import dataclass

from raft.objects import Durable, Index, Table, command, query, start_pass


@dataclass
class Account:
    email: str
    cents: int = 0


class Ledger(Durable):
    accounts: Table[int, Account]
    FEE_CENTS = 500
    by_email = Index[str, int, Account]("accounts", lambda _, row: row.email.lower(), unique=True)

    @command
    def open(self, number: int, email: str) -> None:
        self.accounts[number] = Account(email)

    @command(cron="@monthly")
    def charge_all(self) -> None:
        if not start_pass("fees", self.accounts, self.charge):
            raise RuntimeError("the last month's fees are still being charged")

    @command
    def charge(self, number: int) -> None:
        self.accounts[number].cents += self.FEE_CENTS
        self.enqueue("receipts", number, attempts=10)

    @query
    def numbers_of(self, email: str) -> list[int]:
        return [number for number, _ in self.by_email.find(email.lower())]

    @query
    def total(self) -> int:
        return sum(account.cents for account in self.accounts.values())
