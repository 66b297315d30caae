"""Strict mypy and pyright must reject each line that says so, and no other: see check.py."""

from dataclasses import dataclass
from datetime import datetime

from raft.objects import Durable, Index, Table, command, query, start_pass


@dataclass
class User:
    email: str
    teams: list[str]


class Site(Durable):
    users: Table[int, User]
    by_team = Index[str, int, User]("users", lambda key, user: user.teams if key else None)
    by_email = Index[int, int, User]("users", lambda _, user: user.email)  # rejected
    by_name = Index[str, int, User]("users", lambda _, user: user.name)  # rejected

    @query
    def newest(self, team: str) -> list[User]:
        self.by_team.find(1)  # rejected
        print(self.by_team.get(team).email)  # rejected
        return [*reversed(self.users.values()), *(it for _, it in self.by_team.find(team)[:20])]

    @command(cron="0 3 1 * *", zone="Europe/Berlin")
    def monthly(self, due: datetime) -> None:
        start_pass("bill", self.users, self.bill, due)
        start_pass("bill", self.users, self.bill)  # rejected
        start_pass("bill", self.users, self.monthly)  # rejected

    @command
    def bill(self, key: int, due: datetime) -> None:
        self.monthly(due)
        self.monthly(key)  # rejected
