"""A `Durable` class with an index, a schedule, a pass and jobs."""

from dataclasses import dataclass

from raft.objects import Durable, Index, Table, command, query, start_pass


@dataclass
class Account:
    email: str
    cents: int = 0


class Ledger(Durable):
    accounts: Table[int, Account]
    fee_cents: int = 500
    by_email = Index[str, int, Account]("accounts", lambda _, row: row.email.lower(), unique=True)

    @command
    def open(self, number: int, email: str) -> None:
        self.accounts[number] = Account(email)

    @command(cron="@monthly")
    def charge_all(self) -> None:
        start_pass("fees", self.accounts, self.charge)

    @command
    def charge(self, number: int) -> None:
        self.accounts[number].cents += self.fee_cents
        self.enqueue("receipts", number, attempts=10)

    @query
    def numbers_of(self, email: str) -> list[int]:
        return [number for number, _ in self.by_email.find(email.lower())]

    @query
    def total(self) -> int:
        return sum(account.cents for account in self.accounts.values())
