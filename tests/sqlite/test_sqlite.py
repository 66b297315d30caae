"""The replicated SQLite database: equal on every server, durable with what sessions remember."""

from __future__ import annotations

import sqlite3
import stat
from collections.abc import Callable
from pathlib import Path

import pytest
from zope.interface.verify import verifyObject

from raft.errors import RaftError, StateMachineFailed
from raft.interfaces import IOnDiskStateMachine, Value
from raft.machines.sqlite import SQLiteDatabase
from raft.sqlite import machine as sqlite_machine
from raft.sqlite.statements import ROWS_LIMIT
from tests.sqlite.sqlite_node import TABLE, TIME_US, Node, reason


def test_it_is_an_on_disk_state_machine(tmp_path: Path) -> None:
    verifyObject(IOnDiskStateMachine, SQLiteDatabase(tmp_path))


def test_statements_change_and_queries_answer(node: Node) -> None:
    assert node.execute(TABLE) == {"changes": 0, "rows": []}
    assert node.execute("INSERT INTO t (x) VALUES (?), (?)", "a", b"\0") == {
        "changes": 2,
        "rows": [],
    }
    assert node.execute("UPDATE t SET x = 1.5 WHERE id = 1 RETURNING id, x") == {
        "changes": 1,
        "rows": [[1, 1.5]],
    }
    assert node.query("SELECT id, x FROM t WHERE id = ?", 2) == {
        "columns": ["id", "x"],
        "rows": [[2, b"\0"]],
    }
    named = node.command(["execute", "DELETE FROM t WHERE id = :id", {"id": 1}])
    assert named == [{"changes": 1, "rows": []}]


def test_many_is_one_transaction(node: Node) -> None:
    node.execute(TABLE)
    insert = "INSERT INTO t (x) VALUES (?)"
    done, refused = node.command(
        ["many", [[insert, [1]], [insert, [2]]]], ["many", [[insert, [3]], [insert, [1]]]]
    )
    assert done == [{"changes": 1, "rows": []}] * 2
    assert reason(refused) == "sql"
    assert node.rows() == [[1, 1], [2, 2]]


def test_a_refused_command_changes_nothing_and_those_beside_it_stand(node: Node) -> None:
    node.execute(TABLE)
    insert = "INSERT INTO t (x) VALUES (?)"
    fail = "INSERT OR FAIL INTO t (x) VALUES (9), (1), (10)"
    results = node.command(
        ["execute", insert, [1]], ["execute", fail], ["execute", insert, [2]], ["nonsense"]
    )
    assert [isinstance(each, RaftError) for each in results] == [False, True, False, True]
    assert "UNIQUE constraint failed" in str(results[1])
    assert node.rows() == [[1, 1], [2, 2]]
    node.restart()
    assert node.rows() == [[1, 1], [2, 2]]


@pytest.mark.parametrize(
    "sql",
    [
        *("SELECT random()", "SELECT RANDOM()", "SELECT hex(randomblob(3))"),
        *("SELECT datetime('now')", "SELECT date()", "SELECT strftime('%s', 'Now')"),
        *("SELECT strftime('%s')", "SELECT julianday('2020-01-01', 'localtime')"),
        *("SELECT CURRENT_TIMESTAMP", "SELECT unixepoch('2020-01-01', 'utc')"),
        *("SELECT changes()", "SELECT total_changes()", "SELECT last_insert_rowid()"),
        *("SELECT sqlite_version()", "SELECT load_extension('x')", "SELECT sin(1)"),
        *("ATTACH ':memory:' AS other", "DETACH main", "PRAGMA user_version = 3"),
        *("PRAGMA writable_schema = ON", "PRAGMA foreign_keys", "ANALYZE", "VACUUM"),
        *("BEGIN", "COMMIT", "SAVEPOINT command", "RELEASE command", "ROLLBACK"),
        *("CREATE TEMP TABLE u (a)", "CREATE TEMP VIEW v AS SELECT 1"),
        *("CREATE VIRTUAL TABLE v USING fts5(a)", "CREATE TABLE _raft_more (a)"),
        *("SELECT * FROM _raft_notes", "DELETE FROM _RAFT_NOTES", "DROP TABLE _raft_notes"),
        *("INSERT OR ROLLBACK INTO t (id) VALUES (1)", "INSERT INTO now_by_itself (a) VALUES (1)"),
        "CREATE TABLE u (a REFERENCES t (id) DEFERRABLE INITIALLY DEFERRED)",
        "INSERT INTO random_by_itself (a) VALUES (1)",
        "UPDATE sqlite_master SET sql = ''",
        "SELECT zeroblob(17000000)",
    ],
)
def test_nothing_that_could_differ_between_servers_is_run(node: Node, sql: str) -> None:
    """A command's effects must be the same everywhere; some of these hide in a default."""
    node.execute(TABLE)
    node.execute("CREATE TABLE now_by_itself (a, b DEFAULT CURRENT_TIMESTAMP)")
    node.execute("CREATE TABLE random_by_itself (a, b DEFAULT (random()))")
    before = node.rows("SELECT * FROM sqlite_schema")
    assert reason(node.execute(sql)) == "sql"
    assert node.rows("SELECT * FROM sqlite_schema") == before
    for table in ("random_by_itself", "now_by_itself"):
        # Newer versions of SQLite refuse to make it.
        if node.rows(f"SELECT 1 FROM sqlite_schema WHERE name = '{table}'"):
            assert node.rows(f"SELECT count(*) FROM {table}") == [[0]]
    assert node.execute("INSERT INTO t (x) VALUES ('rollback'), (?)", "ok") != node.execute(
        "INSERT INTO t (x) VALUES (?)", "rollback"
    )


def test_time_and_chance_come_from_the_log(tmp_path: Path) -> None:
    def answers(name: str) -> list[Value]:
        node = Node(tmp_path / name)
        found = [
            node.execute("SELECT raft_time(), raft_index(), datetime(raft_time(), 'unixepoch')"),
            node.execute("SELECT raft_random(), raft_random(), raft_uuid()"),
        ]
        node.replica.close()
        return found

    one, two = answers("one"), answers("two")
    assert one == two
    assert one[0]["rows"] == [[1.7e9, 1, "2023-11-14 22:13:20"]]  # type: ignore[index,call-overload]
    first, second, _ = one[1]["rows"][0]  # type: ignore[index,call-overload]
    assert first != second


def test_the_schema_may_use_what_comes_from_the_log(node: Node) -> None:
    node.execute("CREATE TABLE t (a, at DEFAULT (date(raft_time(), 'unixepoch')))")
    node.execute("CREATE TABLE seen (a, b)")
    seen = "INSERT INTO seen VALUES (new.a, raft_index())"
    node.execute(f"CREATE TRIGGER g AFTER INSERT ON t BEGIN {seen}; END")
    node.execute("INSERT INTO t (a) VALUES (1)")
    assert node.rows("SELECT * FROM t, seen") == [[1, "2023-11-14", 1, 4]]


def test_dates_are_calculated_where_they_are_given(node: Node) -> None:
    assert node.execute(
        "SELECT date('2024-02-28', '+1 day'), strftime('%Y', 0, 'unixepoch'), date(NULL)"
    ) == {"changes": 0, "rows": [["2024-02-29", "1970", None]]}


def test_tables_can_be_altered(node: Node) -> None:
    node.execute(TABLE)
    for sql in (
        *("ALTER TABLE t ADD COLUMN y", "ALTER TABLE t RENAME COLUMN y TO z"),
        *("ALTER TABLE t DROP COLUMN z", "ALTER TABLE t RENAME TO u", "CREATE INDEX i ON u (x)"),
        *("CREATE VIEW v AS SELECT x FROM u", "DROP VIEW v", "REINDEX", "DROP TABLE u"),
        *("CREATE TABLE c (a)", "CREATE TRIGGER g AFTER INSERT ON c BEGIN SELECT 1; END"),
    ):
        assert node.execute(sql) == {"changes": 0, "rows": []}, sql


@pytest.mark.parametrize(
    "command",
    [
        *(None, [], ["execute"], ["execute", 1], ["execute", "SELECT ?", [[1]]]),
        *(
            ["execute", "SELECT 1", 1],
            ["execute", "SELECT ?", []],
            ["execute", "SELECT 1; SELECT 2"],
        ),
        *(["execute", "SELECT ?", [2**64 - 1]], ["many", [1]], ["many", [["SELECT 1", [], 2]]]),
        *(["execute", "SELECT CAST(x'ff' AS TEXT)"], ["execute", "SELECT 1", [], []]),
    ],
    ids=repr,
)
def test_what_is_no_command_is_refused(node: Node, command: Value) -> None:
    assert reason(node.command(command)[0]) == "bad-command"
    assert node.execute("SELECT 1") == {"changes": 0, "rows": [[1]]}


COUNT = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)"


@pytest.mark.usefixtures("patient_queries")
def test_answers_are_bounded(node: Node) -> None:
    enough = f"{COUNT} SELECT n FROM c LIMIT {ROWS_LIMIT}"
    assert len(node.rows(enough)) == ROWS_LIMIT  # type: ignore[arg-type]
    for ask in (node.query, node.execute):
        assert reason(ask(f"{COUNT} SELECT n FROM c LIMIT {ROWS_LIMIT + 1}")) == "too-large"
    assert reason(node.execute("SELECT zeroblob(1100000)")) == "too-large"


@pytest.mark.usefixtures("patient_queries")
def test_a_query_reads_only_and_not_for_ever(node: Node) -> None:
    node.execute(TABLE)
    for sql in (
        *("DELETE FROM t", "DROP TABLE t", "PRAGMA user_version = 1", "ATTACH 'x' AS y", "BEGIN"),
        *("SELECT * FROM _raft_notes", "SELECT load_extension('x')", "PRAGMA query_only = OFF"),
    ):
        assert reason(node.query(sql)) == "sql"
    assert reason(node.query(f"{COUNT} SELECT count(*) FROM c")) == "too-long"
    # Each query has all of its steps.
    for _ in range(3):
        assert node.rows(f"{COUNT} SELECT count(*) FROM (SELECT n FROM c LIMIT 20000)") == [[20000]]
    assert node.rows("PRAGMA table_info(t)")


def test_a_restart_goes_on_where_the_last_batch_ended(node: Node) -> None:
    """S5: neither is a command run again, nor is a copy of it."""
    session = node.register()
    node.send(session, 1, ["execute", TABLE])
    insert = ["execute", "INSERT INTO t (x) VALUES (raft_uuid()) RETURNING x"]
    first = node.send(session, 2, insert)
    digest, applied = node.replica.digest, node.replica.last_applied
    node.restart()
    assert (node.replica.digest, node.replica.last_applied) == (digest, applied)
    assert node.send(session, 2, insert) == first
    assert node.rows("SELECT count(*) FROM t") == [[1]]
    assert node.replica.last_time_us == TIME_US


def test_a_session_that_a_snapshot_brings_again_is_stored_again(node: Node, tmp_path: Path) -> None:
    """S5: the notes of before go with the old file; a copy must not run after the next start."""
    other = Node(tmp_path / "other")
    for each in (node, other):
        session = each.register()
        each.send(session, 1, ["execute", TABLE])
        result = each.send(session, 2, ["execute", "INSERT INTO t (x) VALUES (1)"])
    other.send(session, 3, ["execute", "INSERT INTO t (x) VALUES (2)"])
    node.replica.restore(*other.replica.snapshot())
    other.replica.close()
    node.restart()
    assert node.send(session, 2, ["execute", "INSERT INTO t (x) VALUES (1)"]) == result
    assert node.rows("SELECT x FROM t") == [[1], [2]]


def test_a_restored_file_is_durable_before_it_has_its_name_and_the_old_one_goes(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """N1: after a loss of power it is the old one or the new one, whole."""
    other = Node(tmp_path / "other")
    node.execute(TABLE)
    other.execute(TABLE)
    other.execute("INSERT INTO t (x) VALUES (7)")
    synced: list[tuple[str, list[str]]] = []

    def names() -> list[str]:
        return sorted(path.name for path in node.directory.glob("database-??????????.*"))

    monkeypatch.setattr(sqlite_machine, "_sync", lambda path: synced.append((path.name, names())))
    node.replica.restore(*other.replica.snapshot())
    other.replica.close()
    old, new = "database-0000000001.sqlite", "database-0000000002"
    (first, at_first), (second, at_second) = synced
    assert (first, second) == (f"{new}.tmp", node.directory.name)
    assert [name for name in at_first if "-wal" not in name and "-shm" not in name] == [
        old,
        f"{new}.tmp",
    ]
    assert {old, f"{new}.sqlite"} <= set(at_second)
    assert node.rows("SELECT x FROM t") == [[7]]


def test_a_batch_that_is_not_committed_is_lost_whole(node: Node) -> None:
    """S5."""
    session = node.register()
    node.execute(TABLE)
    node.machine._own = broken(node.machine._own, "COMMIT")  # type: ignore[method-assign]
    with pytest.raises(StateMachineFailed, match="OSError"):
        node.send(session, 1, ["execute", "INSERT INTO t (x) VALUES (1)"])
    with pytest.raises(StateMachineFailed):
        node.execute("SELECT 1")
    node.restart()
    assert node.rows() == []
    assert node.send(session, 1, ["execute", "INSERT INTO t (x) VALUES (1)"]) == {
        "changes": 1,
        "rows": [],
    }


def broken(call: Callable[..., sqlite3.Cursor], at: str) -> Callable[..., sqlite3.Cursor]:
    def own(sql: str, *rest: object) -> sqlite3.Cursor:
        if sql == at:
            raise OSError(5, "no disk")
        return call(sql, *rest)

    return own


def test_a_damaged_file_stops_this_node_alone(node: Node) -> None:
    """sc-SM2."""
    node.execute(TABLE)
    node.command(
        *(["execute", "INSERT INTO t (x) VALUES (?)", ["x" * 5000 + str(n)]] for n in range(50))
    )
    node.replica.close()
    path = node.machine.path
    content = path.read_bytes()
    path.write_bytes(content[:4096] + b"\xff" * (len(content) - 4096))
    with pytest.raises(StateMachineFailed):
        start_and_insert(node)


def start_and_insert(node: Node) -> None:
    node.start()
    node.execute("INSERT INTO t (x) VALUES (1)")


def test_a_full_disk_stops_this_node_alone(node: Node) -> None:
    """sc-SM2: it says nothing about the command, which other servers have applied."""
    node.execute(TABLE)
    node.machine._own("PRAGMA max_page_count = 5")
    with pytest.raises(StateMachineFailed, match="SQLITE_FULL"):
        node.execute("INSERT INTO t (x) VALUES (zeroblob(100000))")
    node.restart()
    assert node.rows() == []


def test_files_are_private_and_leftovers_are_removed(tmp_path: Path) -> None:
    directory = tmp_path / "db"
    node = Node(directory)
    node.execute(TABLE)
    for path in directory.iterdir():
        assert stat.S_IMODE(path.stat().st_mode) == 0o600, path
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    node.replica.close()
    earlier = (directory / "database-0000000001.sqlite").read_bytes()
    (directory / "database-0000000000.sqlite").write_bytes(earlier)
    for name in (f"backup-{1:016}.tmp", f"backup-{1:016}.tmp-wal", "database-0000000002.tmp"):
        (directory / name).write_bytes(b"junk")
    node.start()
    assert {path.name.partition(".sqlite")[0] for path in directory.iterdir()} == {
        "database-0000000001"
    }
    node.replica.close()
