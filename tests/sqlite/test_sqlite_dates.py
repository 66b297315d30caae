"""Version 3 of the SQLite machine: the present time, keywords, and what refusals say."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from raft.codec import PLAIN
from raft.formats.records import NO_OP_PAYLOAD, Kind, encode, encode_version
from tests.sqlite.sqlite_node import TABLE, TIME_US, Node, outcome, reason

NOW = "2023-11-14 22:13:20"


@pytest.fixture(autouse=True)
def third_version(node: Node) -> None:
    node.apply(encode(1, 1, TIME_US, Kind.NO_OP, NO_OP_PAYLOAD.pack(b"", 999_900)), 1)
    node.apply(encode(2, 1, TIME_US, Kind.VERSION, encode_version(3)), 1)


def done(node: Node, *statements: str) -> Any:
    for sql in statements:
        result: Any = node.execute(sql)
        assert isinstance(result, dict), (sql, result)
    return result["rows"]


@pytest.mark.parametrize(
    ("expression", "value"),
    [
        ("CURRENT_TIMESTAMP", NOW),
        ("current_date", NOW[:10]),
        ("CURRENT_TIME", NOW[11:]),
        ("(datetime('now'))", NOW),
        ("(datetime('NoW', '+1 day'))", "2023-11-15 22:13:20"),
        ("(date())", NOW[:10]),
        ("(time(x'6e6f7700ff'))", NOW[11:]),
        ("(strftime('%s'))", "1700000000"),
        ("(strftime('%H:%M:%f', 'now'))", "22:13:20.999"),
        ("(unixepoch())", 1_700_000_000),
        ("(round(julianday('now'), 3))", 2460263.426),
        ("(date('buy now'))", None),
        ("(strftime())", None),
    ],
)
def test_the_present_time_is_the_logs(node: Node, expression: str, value: object) -> None:
    done(
        node,
        f"CREATE TABLE t (a, made DEFAULT {expression})",
        "CREATE TABLE seen (a)",
        f"CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO seen VALUES ({expression}); END",
        f"INSERT INTO t (a) VALUES ({expression})",
    )
    assert node.rows("SELECT * FROM t, seen") == [[value] * 3]


def test_the_date_outlives_a_restart_and_a_snapshot(node: Node, tmp_path: Path) -> None:
    other = Node(tmp_path / "other")
    node.restart()
    other.replica.restore(*node.replica.snapshot())
    assert done(node, "SELECT datetime()") == done(other, "SELECT datetime()") == [[NOW]]
    other.replica.close()


@pytest.mark.parametrize(
    "failing",
    [
        "INSERT OR ROLLBACK INTO t VALUES (1, CURRENT_TIMESTAMP)",
        "INSERT INTO t VALUES (9, NULL)",
        "DELETE FROM t",
    ],
)
def test_a_rollback_takes_back_its_own_command_alone(node: Node, failing: str) -> None:
    """SQLite takes back the batch, whose earlier commands run again with their own dates."""
    done(
        node,
        "CREATE TABLE t (id INTEGER PRIMARY KEY, x NOT NULL ON CONFLICT ROLLBACK)",
        "CREATE TRIGGER g BEFORE DELETE ON t BEGIN SELECT RAISE(ROLLBACK, 'no'); END",
    )
    insert, first = "INSERT INTO t (x) VALUES (CURRENT_TIME)", node.replica.last_applied + 1
    records = b"".join(
        encode(first + at, 1, TIME_US + at * 10**6, Kind.COMMAND, PLAIN.encode(["execute", sql]))
        for at, sql in enumerate([insert, failing, insert, failing, insert])
    )
    assert [isinstance(each, dict) for each in node.apply(records, 5)] == [1, 0, 1, 0, 1]
    assert node.rows() == [[1, "22:13:20"], [2, "22:13:22"], [3, "22:13:24"]]


@pytest.mark.parametrize(
    ("schema", "sql"),
    [
        ("CREATE INDEX i ON Ü (date(x))", "INSERT INTO Ü (x) VALUES ('now')"),
        ('CREATE INDEX i ON Ü (x) WHERE x > "Date" /**/ ()', "INSERT INTO Ü (x) VALUES (1)"),
        ("CREATE INDEX i ON Ü (date(x))", "INSERT INTO t (x) VALUES ('now')"),
        ("ALTER TABLE Ü ADD COLUMN y AS ((date(x)))", "INSERT INTO Ü (x) VALUES ('now')"),
        ("INSERT INTO Ü (x) VALUES ('now')", "CREATE INDEX i ON Ü (date(x))"),
    ],
)
def test_no_index_gets_the_present_time(node: Node, schema: str, sql: str) -> None:
    """The entry would not be found again, and every server would stop with SQLITE_CORRUPT."""
    trigger = "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO Ü (x) VALUES (new.x); END"
    done(node, TABLE, "CREATE TABLE Ü (x)", trigger, schema)
    before = node.rows("SELECT * FROM sqlite_schema"), node.rows("SELECT x FROM Ü")
    assert "uses date(), so no statement that writes Ü" in str(node.execute(sql))
    assert (node.rows("SELECT * FROM sqlite_schema"), node.rows("SELECT x FROM Ü")) == before


def test_an_index_of_dates_leaves_other_uses_of_the_present_time_alone(node: Node) -> None:
    done(
        node,
        "CREATE TABLE date (a, made DEFAULT (datetime('now')) CHECK (datetime(made) IS made))",
        "CREATE INDEX by_day ON date (date(made))",
        "CREATE INDEX plain ON date (made)",
        TABLE,
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO date (a) VALUES (1); END",
        "INSERT INTO date (a) VALUES (date(CURRENT_TIMESTAMP))",
    )
    insert = "REPLACE INTO t (x) VALUES (date('now'))"
    done(node, insert.replace("date(", "time("), "DROP INDEX by_day", insert)
    # A server that has prepared the statement with the trigger must not judge it by that.
    done(node, "DROP TRIGGER g", "CREATE INDEX by_day ON date (date(made))", insert)


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO t (x) VALUES ('deferred'), ('it''s initially deferred'), ('rollback')",
        "SELECT 1 -- initially deferred",
        "SELECT /* initially deferred */ 1 /* initially deferred",
        'CREATE TABLE "initially deferred" ([initially deferred], `x initially deferred`)',
        "CREATE TABLE u (deferred, rollback, a REFERENCES t DEFERRABLE INITIALLY IMMEDIATE)",
    ],
)
def test_a_word_that_is_no_keyword_refuses_nothing(node: Node, sql: str) -> None:
    done(node, TABLE, sql)


@pytest.mark.parametrize("gap", [" ", "/* ' */", "-- '\n", "\n\ufeff", "\f"])
@pytest.mark.parametrize("name", ["a", '"\'"', "[']", "`--`", "'/*'"])
def test_no_deferred_foreign_key_gets_through(node: Node, name: str, gap: str) -> None:
    sql = f"CREATE TABLE u ({name} REFERENCES t DEFERRABLE initially{gap}Deferred, b DEFAULT '')"
    assert "INITIALLY DEFERRED" in str(node.execute(sql))
    done(node, sql.replace("Deferred", "Immediate"))


@pytest.mark.parametrize(
    ("command", "said"),
    [
        (["execute", "INSERT INTO d (b) VALUES (1)"], "random() is not the same on every server"),
        (["execute", "INSERT INTO d (a) VALUES (1)"], "'localtime' depends on the time zone"),
        (["execute", "SELECT last_insert_rowid()"], "use RETURNING"),
        (["execute", "BEGIN"], 'as one "many"'),
        (["execute", "CREATE VIRTUAL TABLE w USING fts5(a)"], "virtual tables"),
        (["many", [["SELECT 1"], ["SELECT x"], ["SELECT 1"]]], "column: x (statement 2 of 3)"),
    ],
)
def test_a_refusal_names_its_cause(node: Node, command: Any, said: str) -> None:
    done(node, "CREATE TABLE d (a DEFAULT (random()), b DEFAULT (datetime('now', 'localtime')))")
    (error,) = node.command(command)
    assert reason(error) == "sql"
    assert said in str(error)
    assert "no such column" in str(node.execute("SELECT y"))


def checked(node: Node, *statements: Any) -> Any:
    return outcome(*node.replica.query(PLAIN.encode(["check_schema", statements])))


def test_a_schema_is_checked_apart_from_the_database(node: Node) -> None:
    done(node, TABLE)
    found = checked(
        node,
        TABLE,
        "CREATE TABLE d (a DEFAULT (random()), b DEFAULT CURRENT_TIME)",
        "CREATE VIEW v AS SELECT random()",
        "CREATE INDEX i ON d (a COLLATE mine)",
    )
    assert found == {
        "errors": [[3, "SQLITE_ERROR_MISSING_COLLSEQ: no such collation sequence: mine"]],
        "warnings": [[1, "random() is not the same on every server; use raft_random()"]],
    }
    assert checked(node, "CREATE TABLE u AS SELECT zeroblob(1000000)")["errors"]
    assert reason(checked(node, TABLE, "INSERT INTO t (x) VALUES (1)")) == "bad-command"
    assert reason(checked(node, 5)) == "bad-command"
    assert node.rows("SELECT name FROM sqlite_schema WHERE name = 'd'") == []
