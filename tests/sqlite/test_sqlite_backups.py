"""The leader lets no database into the log that the SQLite of a member may be unable to open."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from itertools import count

import pytest

from raft.errors import BadBackup, CommandError, StateMachineFailed
from raft.machines.sqlite import SQLiteDatabase
from raft.sqlite.cli.load import _wrap
from raft.sqlite.machine import MAKE_NOTES
from raft.sqlite.portability import unportable_definitions
from tests.node.deployment import Deployment

TABLE = "CREATE TABLE t (a INTEGER PRIMARY KEY, b VARCHAR(9) DEFAULT 'as' REFERENCES t (a))"
VIEW = "CREATE VIEW v AS SELECT a FROM t"
FUTURE = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = sql || ' NEW SYNTAX ?'"


@pytest.fixture
def cluster(tmp_path):
    paths = (tmp_path / str(number) for number in count())
    with Deployment(lambda: SQLiteDatabase(next(paths))) as cluster:
        cluster.write(["execute", "CREATE TABLE kept (a)"])
        yield cluster
        assert not cluster.failures()
        assert not list(tmp_path.glob("*/*.tmp*"))


def database(path, *statements):
    with closing(sqlite3.connect(path)) as made:
        made.executescript(";".join([MAKE_NOTES, *statements]))
    return path


def restore(cluster, directory, *statements):
    backup = directory / "backup"
    backup.unlink(missing_ok=True)
    _wrap(database(directory / "file", *statements), backup, SQLiteDatabase.version)
    cluster.run(cluster.caller.restore(backup, replace=True))
    cluster.advance(1)


def give_engine(cluster, id, engine):
    directory = cluster.nodes[id].replica.machine.path.parent
    other = type("Other", (SQLiteDatabase,), {"engine": engine})
    cluster.install(id, lambda: other(directory))
    cluster.advance(2)


def test_a_schema_that_the_leader_cannot_parse_is_refused_with_the_reason(cluster, tmp_path):
    with pytest.raises(BadBackup, match=r"SQLite 3\..* near \"SYNTAX\".*upgrade SQLite"):
        restore(cluster, tmp_path, TABLE, VIEW, f"{FUTURE} WHERE name = 'v'")
    assert cluster.read(["query", "SELECT count(*) FROM kept"])["rows"] == [[0]]


def test_an_index_that_the_leader_cannot_rebuild_is_refused_with_the_reason(cluster, tmp_path):
    statements = [
        "CREATE TABLE t (a); INSERT INTO t VALUES (1), (-1); CREATE UNIQUE INDEX i ON t (-(a))",
        "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, '-', 'abs')",
    ]
    with pytest.raises(BadBackup, match=r"cannot build the index i .*UNIQUE"):
        restore(cluster, tmp_path, *statements)
    assert cluster.read(["query", "SELECT count(*) FROM kept"])["rows"] == [[0]]


@pytest.mark.slow
@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize(
    ("engine", "refusal"),
    [("SQLite 3.9.0", "has SQLite 3.9.0.*raft transfer"), ("", "unknown"), ("SQLite 3.100", "")],
)
def test_new_expressions_need_members_whose_sqlite_is_not_older(
    cluster, tmp_path, engine, refusal, is_down
):
    give_engine(cluster, id := cluster.follower, engine)
    if is_down:
        cluster.crash(id)
    if refusal:
        with pytest.raises(BadBackup, match=f"view v .* {id} .*{refusal}"):
            restore(cluster, tmp_path, TABLE, VIEW)
        restore(cluster, tmp_path, TABLE)
        cluster.write(["execute", VIEW])
    restore(cluster, tmp_path, TABLE, VIEW, "INSERT INTO t (a) VALUES (7)")
    assert cluster.read(["query", "SELECT * FROM v"])["rows"] == [[7]]


@pytest.mark.parametrize(
    ("sql", "is_doubtful"),
    [
        ("CREATE TABLE x (a_1 PRIMARY KEY, b DEFAULT 1.5, UNIQUE (a_1, b)) WITHOUT ROWID", False),
        ("CREATE UNIQUE INDEX x ON t (a DESC, b COLLATE NOCASE)", False),
        ("CREATE TABLE x (a CHECK (a))", True),
        ("CREATE TABLE x (a, b AS (a))", True),
        ("CREATE TABLE x (a DEFAULT (1))", True),
        ("CREATE TABLE x (a INT) STRICT", True),
        ("CREATE INDEX x ON t (a IS b)", True),
        ("CREATE INDEX x ON t (a) WHERE b", True),
        ("CREATE TRIGGER x DELETE ON t BEGIN SELECT 1; END", True),
    ],
)
def test_only_plain_tables_and_indexes_are_known_to_every_sqlite(sql, is_doubtful):
    with closing(sqlite3.connect(":memory:")) as backup:
        backup.executescript(f"{TABLE}; {sql}")
        found = list(unportable_definitions(backup.execute, lambda *_: []))
    assert [each.split()[1] for each in found] == ["x"] * is_doubtful


def test_a_node_that_cannot_open_a_snapshot_gives_the_reason(tmp_path):
    path = database(tmp_path / "file", TABLE, VIEW, f"{FUTURE} WHERE name = 'v'")
    with closing(SQLiteDatabase(tmp_path / "machine")) as machine:
        machine.open()
        with pytest.raises(StateMachineFailed, match=r"malformed database schema \(v\)"):
            machine.restore(iter([path.read_bytes()]))


@pytest.mark.slow
def test_a_function_that_a_member_lacks_is_refused_and_other_commands_go_on(cluster):
    use = ["execute", "INSERT INTO kept SELECT 1 WHERE 0 AND json_pretty(1)"]
    other = ["execute", "INSERT INTO kept VALUES (2)"]
    old, *new = cluster.nodes
    for id in new:
        give_engine(cluster, id, "SQLite 3.46.0")
    give_engine(cluster, old, "SQLite 3.45.3")
    refusal = f"json_pretty.. needs SQLite 3.46 on every member, but {old} has SQLite 3.45.3"
    leader = next(it for it in cluster.nodes.values() if it.status()["role"] == "leader")
    for write in cluster.caller.write, leader.write, leader.write_once:
        first, refused, last = map(write, (other, use, other))
        with pytest.raises(CommandError, match=refusal):
            cluster.run(refused)
        assert cluster.run(first)["rowcount"] == cluster.run(last)["rowcount"] == 1
