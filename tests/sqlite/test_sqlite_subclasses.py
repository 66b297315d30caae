"""Subclasses of the SQLite machine: their versions, their queries and their failed commands."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from twisted.python.components import proxyForInterface

from raft.codec import PLAIN
from raft.errors import CommandError, StateMachineFailed
from raft.formats.records import Kind, encode, encode_version
from raft.interfaces import Context, IOnDiskStateMachine
from raft.machines.sqlite import SQLiteDatabase
from raft.node.upgrades.machine_versions import MachineVersions
from raft.replica import Replica
from raft.testing import InProcessCluster, MachineFault, SimCluster, check_determinism
from tests.sqlite.sqlite_node import TIME_US, outcome

TABLE = ["execute", "CREATE TABLE IF NOT EXISTS t (a UNIQUE)"]
COUNT = ["query", "SELECT count(*) FROM t"]
OF_4: Any = {"changes": 0, "rows": []}
OF_5: Any = {"changes": 0, "rowcount": -1, "rows": []}


def applied(machine: SQLiteDatabase, *entries: Any, is_batch: bool = True) -> list[Any]:
    """Return the outcomes of the commands. An integer stands for the switch to that version."""
    with closing(Replica(machine)) as replica:
        replica.open()
        log = [
            encode(index, 1, TIME_US, Kind.VERSION, encode_version(each))
            if isinstance(each, int)
            else encode(index, 1, TIME_US, Kind.COMMAND, PLAIN.encode(each))
            for index, each in enumerate(entries, replica.last_applied + 1)
        ]
        found: dict[int, Any] = {}
        first = replica.last_applied + 1
        for records in [b"".join(log)] if is_batch else log:
            offset = 0
            while offset < len(records):
                done = replica.apply(records, offset, 1, 999, float("inf"))
                offset = done.offset
                found.update(enumerate(done.results, done.last_applied + 1 - len(done.results)))
    commands = [at for at, each in enumerate(entries, first) if not isinstance(each, int)]
    outcomes = [outcome(*found[at]) for at in commands]
    return [each.detail if isinstance(each, CommandError) else each for each in outcomes]


class Literal(SQLiteDatabase):
    version = 5


class Relative(SQLiteDatabase):
    version = SQLiteDatabase.version + 1


class Inheriting(Literal):
    pass


class Assigning(SQLiteDatabase):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.version = 5


class Unversioned(SQLiteDatabase):
    pass


class Adopting(SQLiteDatabase):
    version = 7
    builtin_versions = {6: 5}  # noqa: RUF012


class Continuing(Adopting):
    builtin_versions = {5: 5}  # noqa: RUF012


@pytest.mark.parametrize("kind", [Literal, Relative, Inheriting, Assigning])
def test_an_own_version_5_has_the_results_of_release_0_7(kind: Any, tmp_path: Path) -> None:
    machine = kind(tmp_path)
    assert (machine.version, machine.active_version) == (5, 4)
    found = applied(machine, 5, TABLE, ["refused", "why"], ["execute", "SELECT changes()"])
    assert found == [
        OF_4,
        'expected ["execute", sql, parameters] or many',
        "SQLITE_ERROR: changes() is not the same on every server; pass the value as a parameter",
    ]
    command: Any = ["execute", "SELECT jsonb(1)"]
    assert machine._screened(command, 5, {"a": "SQLite 3.40.1", "b": "SQLite 3.50.0"}) is command


@pytest.mark.parametrize("kind", [SQLiteDatabase, Unversioned])
def test_a_class_without_an_own_version_gets_version_5(kind: Any, tmp_path: Path) -> None:
    assert applied(kind(tmp_path), 4, TABLE, 5, TABLE) == [OF_4, OF_5]


def test_a_subclass_chooses_the_own_version_that_brings_version_5(tmp_path: Path) -> None:
    assert applied(Adopting(tmp_path), 5, TABLE, 6, TABLE, 7, TABLE) == [OF_4, OF_5, OF_5]


def test_a_first_own_version_cannot_take_version_5_back(tmp_path: Path) -> None:
    applied(Unversioned(tmp_path), 5, TABLE)
    with pytest.raises(StateMachineFailed, match=r"Literal .* builtin_versions = \{5: 5\}"):
        applied(Literal(tmp_path))
    assert applied(Continuing(tmp_path), TABLE, 7, TABLE) == [OF_5, OF_5]


class Steps(SQLiteDatabase):
    """Runs a list of commands and queries, and returns the rows of the last."""

    builtin_versions = {5: 5}  # noqa: RUF012

    def apply(self, command: Any, context: Context) -> Any:
        for each in command:
            if each == "refuse":
                raise CommandError("refused", "by the subclass")
            found: Any = self.query(each) if each[0] == "query" else super().apply(each, context)
        return found["rows"]


class UndeclaredSteps(Steps):
    builtin_versions = {}  # noqa: RUF012


class OwnSteps(UndeclaredSteps):
    version = 5


def test_a_database_that_another_machine_holds_keeps_the_results_of_version_4(tmp_path):
    holder: Any = proxyForInterface(IOnDiskStateMachine)(SQLiteDatabase(tmp_path))
    assert applied(holder, TABLE) == [OF_4]


def test_an_own_apply_gets_version_5_only_if_it_declares_that(tmp_path: Path) -> None:
    assert (UndeclaredSteps(tmp_path).version, Steps(tmp_path).version) == (4, 5)
    applied(SQLiteDatabase(tmp_path), 5, TABLE)
    with pytest.raises(StateMachineFailed, match=r"own apply .* builtin_versions = \{5: 5\}"):
        applied(UndeclaredSteps(tmp_path))
    assert applied(Steps(tmp_path), [COUNT]) == [[[0]]]


@pytest.mark.parametrize("version", [1, 4])
def test_a_query_in_apply_keeps_its_time_zones(tmp_path: Path, version: int) -> None:
    query = ["query", "SELECT date('2024-01-15', 'localtime', 'start of month')"]
    assert applied(UndeclaredSteps(tmp_path), version, [query]) == [[["2024-01-01"]]]


def insert(value: object) -> Any:
    return ["execute", "INSERT INTO t VALUES (?)", [value]]


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize("version", [1, 4, 5])
def test_a_query_in_apply_sees_all_earlier_writes(
    tmp_path: Path, version: int, is_batch: bool
) -> None:
    entries = [TABLE], [insert(1)], [COUNT], [insert(2), COUNT]
    found = applied(Steps(tmp_path), version, *entries, is_batch=is_batch)
    assert found == [[], [], [[1]], [[2]]]


@pytest.mark.parametrize("is_batch", [False, True])
def test_a_query_in_apply_only_reads_and_is_deterministic(tmp_path: Path, is_batch: bool) -> None:
    endless = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"
    expected = {
        "DELETE FROM t": "a query may only read",
        "SELECT * FROM _raft_notes": "belong to the node",
        "SELECT random()": "random() is not the same on every server",
        "SELECT changes()": "changes() is not the same on every server",
        endless: "too many steps",
        "SELECT raft_index()": "[[8]]",
        "SELECT name FROM pragma_table_info('t')": "[['a']]",
        "SELECT * FROM t": "[[1]]",
    }
    entries = [[TABLE, insert(1)], *([["query", sql]] for sql in expected)]
    _, *found = applied(Steps(tmp_path), 5, *entries, is_batch=is_batch)
    for text, each in zip(expected.values(), found, strict=True):
        assert text in str(each)


def test_a_query_in_apply_keeps_its_functions_before_version_5(tmp_path: Path) -> None:
    assert applied(OwnSteps(tmp_path), 5, [["query", "SELECT length(randomblob(3))"]]) == [[[3]]]


@pytest.mark.parametrize("is_batch", [False, True])
@pytest.mark.parametrize("end", ["refuse", insert(1), None])
@pytest.mark.parametrize(("version", "count"), [(4, 3), (5, 2)])
def test_a_failed_entry_is_undone_from_version_5_on(
    tmp_path: Path, version: int, count: int, end: object, is_batch: bool
) -> None:
    drawn = ["execute", "INSERT INTO t VALUES (raft_uuid()) RETURNING a"]
    texts = ["query", "SELECT a FROM t WHERE typeof(a) = 'text'"]
    entries = [TABLE, insert(1)], [drawn], [insert(2), end], [COUNT], [texts]
    found = applied(Steps(tmp_path), version, *entries, is_batch=is_batch)
    assert found[3:] == [[[count]], found[1]]


@pytest.mark.parametrize("is_batch", [False, True])
def test_a_failed_entry_takes_its_migration_back(tmp_path: Path, is_batch: bool) -> None:
    migration = ["many", [["PRAGMA foreign_keys = OFF"], ["DROP TABLE t"]]]
    entries = [TABLE], [migration, "refuse"], [insert(1), ["query", "PRAGMA foreign_keys"]]
    assert applied(Steps(tmp_path), 5, *entries, is_batch=is_batch)[2] == [[1]]


def half_a_command(rng: Any) -> Any:
    return [TABLE, insert(rng.random()), rng.choice(["refuse", COUNT])]


@pytest.mark.slow
def test_a_storm_finds_half_a_command_before_version_5() -> None:
    fails = pytest.raises(MachineFault, match=r"(?s)command that failed.*after +t: \(0\.")
    with fails, SimCluster(OwnSteps) as cluster:
        cluster.storm(100, half_a_command)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Steps, OwnSteps])
def test_a_storm_passes_refusals_that_change_only_the_notes(kind: Any) -> None:
    with SimCluster(kind) as cluster:
        cluster.storm(30, lambda _: ["refuse"])


@pytest.mark.slow
def test_a_storm_passes_queries_in_apply() -> None:
    with SimCluster(Steps) as cluster:
        cluster.storm(100, lambda rng: [TABLE, COUNT, insert(rng.random()), COUNT])


class HasAReader(SQLiteDatabase):
    calls = ()

    def open(self):
        self.calls += ("open",)
        return super().open()

    def close(self):
        self.calls += ("close",)
        super().close()


def test_a_subclass_gets_one_open_and_a_close_only_at_its_end_or_a_restore(tmp_path: Path) -> None:
    # Version 4 drops the temporary tables of earlier versions with a new connection.
    machine = HasAReader(tmp_path / "a")
    applied(machine, ["execute", "CREATE TABLE temp.x (a)"], 4, TABLE, is_batch=False)
    assert machine.calls == ("open", "close")
    with closing(Replica(HasAReader(tmp_path / "a"))) as source:
        source.open()
        with closing(Replica(machine := HasAReader(tmp_path / "b"))) as replica:
            replica.open()
            replica.restore(*source.snapshot())
            assert machine.calls == ("open", "close")
            assert machine.query(COUNT)["rows"] == [[0]]


class Ledger(SQLiteDatabase):
    builtin_versions = {5: 5}  # noqa: RUF012

    def apply(self, command, context):
        super().apply(TABLE, context)
        super().apply(["execute", "INSERT INTO t VALUES (?)", [context.index]], context)
        if command < 0:
            raise CommandError("overdrawn")


def test_the_first_command_of_a_new_cluster_has_the_declared_version(monkeypatch) -> None:
    # The usual switch is late, as it is while the members are being pinned.
    monkeypatch.setattr(MachineVersions, "_next", lambda _: 0)
    with InProcessCluster(Ledger) as cluster:
        leader = cluster.nodes[cluster.leader]
        with pytest.raises(CommandError, match="overdrawn"):
            cluster.run(leader.write(-1))
        cluster.run(leader.write(1))
        assert cluster.run(leader.read(COUNT))["rows"] == [[1]]


@pytest.mark.slow
def test_the_tools_begin_with_that_version_too() -> None:
    with SimCluster(Ledger, seed=1) as cluster:
        assert cluster.version == 5
        cluster.storm(30, lambda rng: rng.choice([1, -1]))
    check_determinism(Ledger, [-1, 1, -1], processes=0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "version"), [(SQLiteDatabase, 6), (Unversioned, 6), (Inheriting, 1), (Assigning, 1)]
)
def test_a_simulation_has_old_versions_only_if_they_are_the_users(kind: Any, version: int) -> None:
    with SimCluster(kind) as cluster:
        assert cluster.version == version


def test_a_first_own_version_cannot_take_version_6_back(tmp_path: Path) -> None:
    applied(Unversioned(tmp_path), 6, TABLE)
    with pytest.raises(StateMachineFailed, match=r"builtin_versions = \{5: 5, 6: 6\}"):
        applied(Steps(tmp_path))
