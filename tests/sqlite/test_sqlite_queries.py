"""Queries to the SQLite machine: what they may read, and for how long."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from threading import Timer

import pytest
from zope.interface.verify import verifyObject

from raft.errors import CommandError
from raft.interfaces import ILongQueryStateMachine, IReadView, LongQuery, Value
from raft.machines.sqlite import SQLiteDatabase
from raft.sqlite import machine, queries
from tests.sqlite.sqlite_node import TABLE, Node, reason

COUNT = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)"
LONG_STEP = ["SELECT ? LIKE ?", "a" * 200_000, "%" + "a" * 20_000 + "b"]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path / "db")
    node.execute(TABLE)
    yield node
    node.replica.close()


ENDLESS = f"{COUNT} SELECT count(*) FROM c"
LARGE_STEPS = f"{COUNT} SELECT sum(length(hex(zeroblob(8000000 + n % 2)))) FROM c"
COUNTED: Value = ["query", f"{COUNT} SELECT count(*) FROM (SELECT n FROM c LIMIT 200000)"]
ROWS: Value = ["query", "SELECT x FROM t"]


@pytest.mark.parametrize("query", [[ENDLESS], [LARGE_STEPS], LONG_STEP, ["SELECT nonsense"]])
def test_only_small_queries_are_answered_in_the_reactors_thread(
    node: Node, query: list[Value]
) -> None:
    with pytest.raises(LongQuery):
        node.machine.quick_query(["query", query[0], query[1:]])
    assert node.machine.quick_query(ROWS) == {"columns": ["x"], "rows": []}


@pytest.mark.parametrize("sql", [ENDLESS, LARGE_STEPS])
def test_a_query_without_a_timeout_of_its_own_ends(
    node: Node, sql: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(machine, "QUERY_SECONDS", 0.1)
        assert reason(node.query(sql)) == "too-long"
    assert node.rows(f"{COUNT} SELECT count(*) FROM (SELECT n FROM c LIMIT 2000)") == [[2000]]


def test_a_view_stays_as_it_was_through_commands_restores_and_the_end(node: Node) -> None:
    verifyObject(ILongQueryStateMachine, node.machine)
    node.execute("INSERT INTO t (x) VALUES (1)")
    with closing(node.machine.read_view()) as view:
        verifyObject(IReadView, view)
        node.execute("UPDATE t SET x = 2")
        for sql in ("COMMIT", "ROLLBACK", "BEGIN", "DELETE FROM t"):
            with pytest.raises(CommandError, match="may only read"):
                view.query(["query", sql], 60)
        assert view.query(ROWS, 60)["rows"] == [[1]]
        node.replica.restore(*node.replica.snapshot())
        node.restart()
        assert view.query(ROWS, 60)["rows"] == [[1]]
    assert node.rows("SELECT x FROM t") == [[2]]


def test_a_view_is_bounded_by_time_and_not_by_steps(node: Node) -> None:
    with closing(node.machine.read_view()) as view:
        assert view.query(COUNTED, 60)["rows"] == [[200_000]]
        with pytest.raises(CommandError, match="within its timeout"):
            view.query(["query", ENDLESS], 0.02)
        Timer(0.02, view.interrupt).start()
        for query in (["query", LARGE_STEPS], ROWS):
            with pytest.raises(CommandError, match="within its timeout"):
                view.query(query, 600)
    with closing(node.machine.read_view()) as view:
        assert view.query(ROWS, 60)["rows"] == []


def test_an_application_may_limit_the_steps(tmp_path: Path) -> None:
    with closing(SQLiteDatabase(tmp_path / "limited", query_steps=50_000)) as database:
        database.open()
        with closing(database.read_view()) as view, pytest.raises(CommandError, match="steps"):
            view.query(COUNTED, 60)


def test_no_query_bypasses_a_subclass(tmp_path: Path) -> None:
    class Guarded(SQLiteDatabase):
        def query(self, query: Value) -> Value:
            return "guarded"

    assert Guarded(tmp_path).quick_query(COUNTED) == "guarded"


def test_overlapping_views_do_not_let_the_wal_file_grow_for_ever(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine, "WAL_BYTES", 200_000)
    wal, views = Path(f"{node.machine.path}-wal"), [node.machine.read_view()]
    for _ in range(100):
        node.execute("REPLACE INTO t VALUES (1, raft_uuid() || hex(zeroblob(10000)))")
        view = node.machine.read_view()
        views.pop().close()
        views.append(view or node.machine.read_view())
    views.pop().close()
    assert 200_000 < wal.stat().st_size < 400_000


def test_long_values_and_texts_are_answered_too(node: Node) -> None:
    node.execute("INSERT INTO t (x) VALUES (?)", "x" * 100_000)
    assert node.rows("SELECT id, x FROM t") == [[1, "x" * 100_000]]
    assert node.rows("SELECT substr(x, 99999), length(hex(zeroblob(5000))) FROM t") == [
        ["xx", 10000]
    ]
    assert node.rows("SELECT 'x' IN (" + "'y'," * 5000 + "'x')") == [[1]]


def test_small_queries_need_no_thread_whatever_the_schema(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.execute(f"CREATE TABLE u (a /* {'long ' * 20_000} */)")
    assert node.rows("SELECT * FROM u") == []
    monkeypatch.delattr(queries.Queries, "view")
    node.execute("INSERT INTO u VALUES (1)")
    assert node.rows("SELECT * FROM u") == [[1]]


def test_json_may_be_taken_apart_and_other_virtual_tables_not_read(node: Node) -> None:
    for _ in range(2):
        for query in (node.rows, lambda sql: node.execute(sql)["rows"]):  # type: ignore[index,call-overload]
            assert query("SELECT value FROM json_each('[1, 2]')") == [[1], [2]]
            assert query("SELECT fullkey FROM json_tree('[1]')") == [["$"], ["$[0]"]]
        # SQLite reads the schema anew.
        node.execute("CREATE TABLE u (a)")
    for table in ("dbstat", "sqlite_stmt", "pragma_page_count", "pragma_database_list"):
        assert reason(node.query(f"SELECT * FROM {table}")) == "sql"
