"""A backup with a schedule that has run, rows that were set aside, and a pass at its fourth row."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from raft.errors import WouldReplace
from raft.objects import Durable, Table, command, query, start_pass
from raft.testing import InProcessCluster

FIXTURE = Path(__file__).with_name("declared-1.bin")
START = datetime(2040, 1, 1, 1, tzinfo=UTC)


class App(Durable):
    rows: Table[int, int] = Table(dict.fromkeys(range(5), 0))
    days: tuple[int, ...] = ()
    FAILING = (1, 3)

    @command(cron="0 3 * * *")
    def nightly(self, due: datetime) -> None:
        self.days += (due.day,)

    @command
    def begin(self, name: str = "first") -> None:
        start_pass(name, self.rows, self.count)

    @command
    def count(self, key: int) -> None:
        self.rows[key] += 1 // (key not in self.FAILING)

    @query
    def state(self) -> list[int]:
        return [*self.rows.values(), *self.days]


class Fixed(App):
    FAILING = ()


def test_they_continue_after_a_restore():
    with InProcessCluster(Fixed, nodes=1) as cluster:
        cluster.date = START + timedelta(days=2)
        cluster.run(cluster.client().restore(str(FIXTURE)))
        cluster.advance(timedelta(hours=3))
        assert cluster.run(cluster.client().read(["state"])) == [2] * 5 + [1, 2, 3]
        with pytest.raises(WouldReplace):
            cluster.run(cluster.client().restore(str(FIXTURE)))


class Renewing(App):
    rows: Table[int, int] = Table(dict.fromkeys((0, 1, 9), 0))
    FAILING = ()

    @command
    def count(self, key: int) -> None:
        self.rows[key] += 1 // (key not in self.FAILING)
        self.rows[key + 5] = 0


def test_a_restored_pass_leaves_out_the_row_that_it_has_added():
    """In this backup, a pass has added the row 5 and waits at the row 1."""
    with InProcessCluster(Renewing, nodes=1) as cluster:
        cluster.date = START
        cluster.run(cluster.client().restore(str(FIXTURE.with_name("pass-rows-1.bin"))))
        cluster.advance(70)
        assert cluster.run(cluster.client().read(["state"])) == [1, 1, 0, 0, 1, 0]
