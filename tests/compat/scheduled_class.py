"""The class of `release-3-schedules.json`, with schedules and a migration. Do not edit it."""

from raft.objects import Durable, command, migration


class Billing(Durable, version=2):
    cents: int = 0

    @migration(2)
    def to_cents(self) -> None:
        self.cents *= 100

    @command(cron="0 3 * * *", zone="Europe/Berlin")
    def charge(self) -> None:
        self.cents += 900

    @command(every=600)
    def collect(self) -> None:
        self.cents = 0
