"""Several steps on one row in a migration, and the way back from a chain that cannot run."""

from contextlib import closing

import pytest
from attrs import define

from raft.errors import BadBackup, RaftError
from raft.objects import BlockingProxy, Durable, Table, command, convert_rows, migration, query
from raft.testing import InProcessCluster


@define
class Member:
    email: str
    name: str


class Gym(Durable):
    members: Table[int, Member]

    @command
    def join(self) -> None:
        self.members[1] = Member(" ADA@x ", "ada")

    @query
    def first(self) -> Member:
        return self.members[1]


class Remote(BlockingProxy, Gym): ...


def strip(gym):
    convert_rows(gym.members, lambda row: {"email": row["email"].strip()})


def strip_in_place(gym):
    for each in gym.members.values():
        each.email = each.email.strip()


def lower(gym):
    convert_rows(gym.members, lambda row: {"email": row["email"].lower()})


def lower_whole(gym):
    convert_rows(gym.members, lambda row: Member(row["email"].lower(), row["name"]))


def title(gym):
    convert_rows(gym.members, lambda row: {"name": row["name"].title()})


def migrated(*steps):
    class Second(Gym, version=2):
        @migration(2)
        def convert(self):
            for step in steps:
                step(self)

    with closing(InProcessCluster(Gym, nodes=1)) as cluster:
        Remote(cluster).join()
        cluster.deploy(Second)
        cluster.migrate()
        return Remote(cluster).first()


@pytest.mark.parametrize("first", [strip, strip_in_place])
@pytest.mark.parametrize("second", [lower, lower_whole])
def test_a_conversion_must_be_the_first_use_of_its_table(first, second, logged_errors):
    with pytest.raises(RaftError, match="must be the first use of members"):
        migrated(first, second)
    logged_errors.flush()


def test_rows_can_be_changed_in_place_after_their_conversion():
    assert migrated(title, strip_in_place) == Member("ADA@x", "Ada")


def test_a_failure_names_no_row_of_an_internal_table(logged_errors):
    with pytest.raises(RaftError) as raised:
        migrated(lambda gym: (gym.enqueue("mail", Member("a", "b")), 1 / 0))
    assert "_raft_" not in str(raised.value)
    logged_errors.flush()


def test_the_newer_backup_can_be_restored_if_an_older_one_cannot_migrate(tmp_path, logged_errors):
    failures = []

    class Second(Gym, version=2):
        @migration(2)
        def convert(self):
            title(self)
            for each in failures:
                raise each

    old, new = str(tmp_path / "old"), str(tmp_path / "new")
    with closing(InProcessCluster(Gym, nodes=1, upgrades="manual")) as cluster:
        client = cluster.client()
        Remote(cluster).join()
        cluster.run(client.backup(old))
        cluster.deploy(Second)
        cluster.migrate()
        cluster.run(client.backup(new))
        failures.append(KeyError("amount"))
        cluster.run(client.restore(old, replace=True))
        with pytest.raises(BadBackup, match="finalize first"):
            cluster.run(client.restore(new, replace=True))
        with pytest.raises(RaftError):
            cluster.migrate()
        cluster.run(client.restore(new, replace=True))
        assert Remote(cluster).first().name == "Ada"
    logged_errors.flush()


def test_a_backup_whose_migrations_cannot_run_together_is_refused(tmp_path):
    class First(Durable):
        fees: Table[int, str]

        @command
        def join(self) -> None:
            self.fees[1] = "7"

    class Second(Durable, version=2):
        fees: Table[int, int]

        @migration(2)
        def to_numbers(self):
            convert_rows(self.fees, int)

        @query
        def fee(self) -> int:
            return self.fees[1]

    class Third(Second, version=3):
        @migration(3)
        def to_cents(self):
            convert_rows(self.fees, lambda fee: fee * 100)

    files = [str(tmp_path / each) for each in "12"]
    with closing(InProcessCluster(First, nodes=1)) as cluster:
        client = cluster.client()
        cluster.run(client.write(["join", {}]))
        for file, release in zip(files, (Second, Third), strict=True):
            cluster.run(client.backup(file))
            cluster.deploy(release)
            cluster.migrate()
        with pytest.raises(BadBackup, match="several migrations are due that use fees"):
            cluster.run(client.restore(files[0], replace=True))
        assert cluster.run(client.read(["fee", {}])) == 700
        cluster.run(client.restore(files[1], replace=True))
        cluster.migrate()
        assert cluster.run(client.read(["fee", {}])) == 700


def test_a_backup_is_restored_if_only_one_of_its_migrations_converts_a_table(tmp_path):
    class First(Durable):
        fees: Table[int, str]
        gifts: Table[int, int]

        @command
        def join(self) -> None:
            self.fees[1], self.gifts[2] = "7", 3

    class Third(Durable, version=3, retired=["gifts"]):
        fees: Table[int, int]

        @migration(2)
        def to_numbers(self):
            convert_rows(self.fees, int)

        @migration(3)
        def fold_gifts(self):
            for key, amount in self.former("gifts"):
                self.fees[key] = amount

        @query
        def total(self) -> int:
            return sum(self.fees.values())

    file = str(tmp_path / "backup")
    with closing(InProcessCluster(First, nodes=1)) as cluster:
        cluster.run(cluster.client().write(["join", {}]))
        cluster.run(cluster.client().backup(file))
    with closing(InProcessCluster(Third, nodes=1)) as cluster:
        cluster.run(cluster.client().restore(file, replace=True))
        cluster.migrate()
        assert cluster.run(cluster.client().read(["total", {}])) == 10
