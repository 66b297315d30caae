"""What version 5 of the SQLite machine changes, and the limits and plans of queries."""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from datetime import datetime
from typing import NamedTuple

import pytest

from raft.codec import PLAIN
from raft.errors import BadCommand
from raft.sqlite import machine
from raft.sqlite.rules import CONNECTION_FUNCTIONS, LENGTH_LIMIT_BYTES
from tests.sqlite.sqlite_node import Node, reason
from tests.sqlite.sqlite_versions import node, run, switch

__all__ = ["node"]

NOON = datetime.fromisoformat("2030-05-01 12:00")


class Row(NamedTuple):
    a: datetime


def test_a_result_has_the_statements_own_count_from_version_5_on(node: Node) -> None:
    assert node.execute('DELETE FROM "Ärzte" WHERE id = 1') == {"changes": 2, "rows": []}
    switch(node, 5)
    assert node.execute('DELETE FROM "Ärzte"') == {"changes": 2, "rowcount": 1, "rows": []}


def test_each_limit_of_a_command_has_its_own_refusal(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = "SELECT zeroblob(2000000)"
    assert run(node, large) == "more than 10000 rows or 1048576 bytes"
    switch(node, 5)
    assert "select larger values in a query" in run(node, large)
    monkeypatch.setattr(machine, "MOST_STATEMENTS", 2)
    assert run(node, "", "") == [[], []]
    assert "may have 2 statements; split it" in run(node, "", "", "")


@pytest.mark.slow
def test_a_long_many_works_from_version_5_on(node: Node) -> None:
    assert run(node, *[""] * 70_000).startswith("more than 10000 rows or 1048576 bytes")
    switch(node, 5)
    progress = node.machine.progress
    assert len(run(node, *[""] * 70_000)) == 70_000
    assert node.machine.progress >= progress + 70_000


def test_only_version_5_knows_a_refusal_in_the_log(node: Node) -> None:
    assert reason(node.command(["refused", "why"])[0]) == "bad-command"
    switch(node, 5)
    (error,) = node.command(["refused", "why"])
    assert (reason(error), error.detail) == ("sql", "why")


@pytest.mark.usefixtures("patient_queries")
def test_a_query_returns_the_largest_value(node: Node) -> None:
    run(node, f"CREATE TABLE t AS SELECT zeroblob({LENGTH_LIMIT_BYTES - 10}) AS a")
    assert len(node.rows("SELECT a FROM t")[0][0]) == LENGTH_LIMIT_BYTES - 10
    assert "select fewer rows or columns" in node.query("SELECT a, a FROM t").detail


@pytest.mark.usefixtures("patient_queries")
def test_a_plan_changes_nothing_and_may_have_any_function(node: Node) -> None:
    run(node, "CREATE TABLE t (a DEFAULT (changes()))", "INSERT INTO t VALUES (1)")
    for sql in "INSERT INTO t VALUES (raft_uuid())", "DELETE FROM t", "UPDATE t SET a = 2":
        assert node.rows(f"EXPLAIN {sql}")
        assert "send this statement as a command" in node.query(sql).detail
    assert "only for SELECT" in node.query("EXPLAIN CREATE VIEW v AS SELECT 1").detail
    for sql in "PRAGMA query_only = OFF", "DELETE FROM _raft_notes", "BEGIN":
        assert reason(node.query(f"EXPLAIN {sql}")) == "sql"
    assert "only in a command" in node.query("SELECT raft_uuid()").detail
    assert '"changes" in the result' in node.query("SELECT total_changes()").detail
    assert node.rows("SELECT a FROM t") == [[1]]


@pytest.mark.usefixtures("patient_queries")
@pytest.mark.parametrize("call", [f"{name}()" for name in CONNECTION_FUNCTIONS])
def test_the_refusal_names_a_function_of_the_connection(node: Node, call: str) -> None:
    switch(node, 5)
    run(node, f"CREATE TABLE t (a DEFAULT ({call}), b)", f"CREATE VIEW v AS SELECT {call}")
    run(node, f"CREATE TRIGGER g AFTER DELETE ON visit BEGIN SELECT {call.upper()}; END")
    for sql in f"SELECT {call}", "SELECT * FROM v":
        assert f": {call} " in node.query(sql).detail
        assert f": {call} " in run(node, sql)
    for sql in "INSERT INTO t (b) VALUES (1)", "DELETE FROM visit":
        assert f": {call} " in run(node, sql)


@pytest.mark.parametrize(
    "command",
    [
        ["execute", "DELETE FROM t WHERE a < ?", [1, NOON]],
        ("query", "\n select :a", {"a": NOON}),
        ["many", [["SELECT 1"], ("-- first\nINSERT INTO t VALUES (?)", (NOON,))]],
        ["execute", "SELECT ?", Row(NOON)],
        ["execute", "SELECT :a", OrderedDict(a=NOON)],
        ["query", "SELECT :a", defaultdict(int, a=NOON)],
        ["execute", "CREATE TABLE t AS SELECT ?", [NOON]],
        ["execute", "; SELECT ?", [NOON]],
    ],
)
def test_a_naive_datetime_is_no_parameter(command: object) -> None:
    with pytest.raises(BadCommand, match=r'for SQL, value.isoformat\(" "\)'):
        PLAIN.encode(command)
