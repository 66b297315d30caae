"""The functions that commands may call. `test_sqlite_libraries.py` repeats this with another."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from raft.errors import StateMachineFailed
from raft.sqlite import functions, rules
from raft.sqlite.recent_functions import missing_function
from tests.sqlite.sqlite_node import Node
from tests.sqlite.sqlite_versions import run, switch

with closing(sqlite3.connect(":memory:")) as _database:
    INSTALLED = {name for (name,) in _database.execute("SELECT name FROM pragma_function_list")}


def needs(name: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(name not in INSTALLED, reason=f"this SQLite lacks {name}()")


def test_each_function_of_this_sqlite_is_either_allowed_or_refused() -> None:
    allowed = rules.COMMAND_FUNCTIONS.union(rules.RECENT_FUNCTIONS, functions.CURRENT_FUNCTIONS)
    refused = rules.VARYING_FUNCTIONS.union(filter(rules.OPTIONAL_FUNCTIONS.fullmatch, INSTALLED))
    assert sorted(INSTALLED - allowed - refused) == []
    assert not allowed & refused


def test_the_date_of_a_text_is_the_one_that_sqlite_gives(node: Node) -> None:
    days = [f"2023-{month:02}-{day:02}" for month in range(14) for day in (0, 1, *range(28, 33))]
    clocks = "00:00:00", "23:59:59", "24:00:00", "25:00:00", "23:60:00", "23:59:60", "23:59"
    ends = "", ".5", ".9989999", ".9999", ".", "Z", "+00:00", "-05:00", "+05:00", "\n", "x"
    times = [f"2024-12-31{it}{clock}{end}" for it in " T_" for clock in clocks for end in ends]
    times += [*days, *(f"{day} 12:00:00" for day in days), "2024-02-29", "0000-01-01", 2460000.5]
    with closing(sqlite3.connect(":memory:")) as plain:
        expected = [[list(plain.execute("SELECT date(?)", [it]).fetchone())] for it in times]
    switch(node, 6)
    (results,) = node.command(["many", [["SELECT date(?)", [each]] for each in times]])
    assert [each["rows"] for each in results] == expected


def test_this_sqlite_has_the_functions_of_its_version() -> None:
    for name, first in rules.FIRST_RELEASES.items():
        if name not in ("jsonb_each", "jsonb_tree"):
            assert (name in INSTALLED) == (sqlite3.sqlite_version_info >= first), name


@pytest.mark.parametrize(
    ("name", "expression", "expected"),
    [
        pytest.param(*each, marks=needs(each[0]))
        for each in [
            ("jsonb", "json(jsonb(json_object('a', json('[1]'))))", '{"a":[1]}'),
            ("jsonb_set", "json(jsonb_set('{}', '$.a', json('[1]')))", '{"a":[1]}'),
            ("jsonb_group_array", "json(jsonb_group_array(7))", "[7]"),
            ("json_pretty", "json_pretty('[]')", "[]"),
            ("if", "if(0, 1, 2)", 2),
            ("unistr", r"unistr('\u00e4')", "ä"),
            ("timediff", "timediff('2024-03-01', '2024-02-28')", "+0000-00-02 00:00:00.000"),
            ("timediff", "timediff('now', raft_date)", "+0000-00-00 00:00:00.000"),
            ("timediff", "timediff(raft_date, 'subsec')", "+0000-00-00 00:00:00.000"),
        ]
    ],
)
def test_a_recent_function_works_from_version_5_on(
    node: Node, name: str, expression: str, expected: object
) -> None:
    sql = f"SELECT {expression} FROM (SELECT strftime('%Y-%m-%d %H:%M:%f') AS raft_date)"
    switch(node, 4)
    for _ in range(2):
        assert f"{name}() is not the same on every server" in run(node, sql)
        node.restart()
    switch(node, 5)
    for _ in range(2):
        assert run(node, sql) == [[[expected]]]
        node.restart()


@needs("jsonb")
def test_the_schema_of_a_load_may_have_a_recent_function_from_version_5_on(node: Node) -> None:
    schema = ["CREATE TABLE t (a)", "CREATE INDEX i ON t (jsonb_extract(a, '$.b'))"]
    for version, errors in (4, 1), (5, 0):
        switch(node, version)
        assert len(node.machine.query(["check_schema", schema])["errors"]) == errors
    assert run(node, *schema, "INSERT INTO t VALUES (jsonb('{\"b\": 1}'))") == [[], [], []]


@needs("jsonb")
def test_the_switch_does_not_replace_a_deleted_database_by_an_empty_one(tmp_path: Path) -> None:
    with closing((node := Node(tmp_path / "db")).replica):
        switch(node, 4)
        run(node, "CREATE TABLE t (a)")
        switch(node, 5)
        shutil.rmtree(node.directory)
        node.directory.mkdir()
        with pytest.raises(StateMachineFailed, match="was deleted or moved"):
            run(node, "SELECT 1")


def test_a_refusal_names_its_cause(node: Node) -> None:
    switch(node, 5)
    assert 'use "rowcount" in the result' in run(node, "SELECT changes()")
    assert "not the same on every server; use raft_random()" in run(node, "SELECT random()")
    assert "not in every build" in functions.function_refusal("median", 5)
    assert "unknown to this state machine" in functions.function_refusal("invented", 5)


@pytest.mark.parametrize(
    ("sql", "versions", "is_refused"),
    [
        ("SELECT JSONB ('1')", "3.44.2 3.45.0", True),
        ("CREATE TABLE t (a DEFAULT (concat(1)))", "3.9.0 3.100.0", True),
        ("SELECT jsonb('1')", "3.45.0 3.54.1", False),
        ("SELECT jsonb('1')", "3.40.1 3.44.2", False),
        ("SELECT 'jsonb(1)', jsonb FROM t -- jsonb(1)", "3.40.1 3.54.1", False),
        ("CREATE TABLE IF NOT EXISTS t (a)", "3.40.1 3.54.1", False),
    ],
)
def test_only_a_function_that_some_members_have_and_others_lack_is_missing(
    sql: str, versions: str, is_refused: bool
) -> None:
    engines = {id: f"SQLite {it}" for id, it in zip(["old", "new"], versions.split(), strict=True)}
    assert ("but old has SQLite" in missing_function([sql], engines)) == is_refused
