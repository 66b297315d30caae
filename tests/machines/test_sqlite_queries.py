"""Queries to the SQLite machine: what they may read, and for how long."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raft.interfaces import Value
from raft.machines.sqlite import queries
from tests.machines.sqlite_node import TABLE, Node, reason

COUNT = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)"
LONG_STEP = ["SELECT ? LIKE ?", "a" * 200_000, "%" + "a" * 20_000 + "b"]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path / "db")
    node.execute(TABLE)
    yield node
    node.replica.close()


@pytest.mark.parametrize(
    "query",
    [
        [f"{COUNT} SELECT count(*) FROM c"],
        [f"{COUNT} SELECT sum(length(hex(zeroblob(8000000 + n)))) FROM c WHERE n < 400 LIMIT 1"],
        LONG_STEP,
    ],
    ids=["endless", "large steps", "one long step"],
)
def test_no_query_holds_the_reactor_for_long(node: Node, query: list[Value]) -> None:
    """By themselves the last two take some seconds."""
    began = time.monotonic()
    assert reason(node.query(*query)) == "too-long"  # type: ignore[arg-type]
    assert time.monotonic() - began < 1.0
    assert node.rows("SELECT 5") == [[5]]
    assert node.rows(f"{COUNT} SELECT count(*) FROM (SELECT n FROM c LIMIT 2000)") == [[2000]]


def test_queries_that_do_not_end_are_few(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each of them keeps a thread and its memory until its step is done."""
    monkeypatch.setattr(queries, "_MOST_GIVEN_UP", 1)
    assert reason(node.query(*LONG_STEP)) == "too-long"
    assert "have not ended yet" in str(node.query(*LONG_STEP))
    assert node.rows("SELECT 5") == [[5]]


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
    monkeypatch.delattr(queries.QueryThread, "ask")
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
