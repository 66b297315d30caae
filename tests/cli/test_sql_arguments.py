"""An argument of `raft sql` is a number only where it is compared with a numeric expression."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import Any

import click
import pytest

from raft.cli.main import _error_text
from raft.cli.sql.run import with_numbers
from raft.errors import CommandError

COLUMNS = [["n", "INTEGER"], ["Name", "TEXT"], ["made", "DATE"], ["t", "INT"], ["note", ""]]

NUMBERS = """\
length(name) < ?
? >= unixepoch(made)
LENGTH(name) /* = 'x' */ <> (?)
n + 1 = ?
n || 1 - 1 = ?
-n > ?
? = 1
(n * 2) IS NOT ?
abs(n) IS NOT DISTINCT FROM ?
NOT abs(n) == :limit
n % 7 NOT IN (1, ?)
n % 7 NOT BETWEEN 1 AND ?
? BETWEEN n AND n + 5
max(n - 1, ?)
n > 0 AND coalesce(t.n, 0) < ?
iif(name = 'a', n, 0) < ?
max(CAST(name AS INTEGER), 0) < ?
(SELECT count(*) FROM t WHERE name = 'a?') > ?
CASE WHEN name = 'a' THEN n ELSE 0 END > ?
CASE WHEN length(name) > ? THEN 'a' END = name
1 GROUP BY name HAVING max(n) > ?
1 GROUP BY name HAVING count(*) FILTER (WHERE n) > ? ORDER BY 1
EXISTS (SELECT sum(n) AS total FROM t GROUP BY name HAVING total > ?)
EXISTS (SELECT count(*) total FROM t GROUP BY name HAVING "total" > ?)
EXISTS (SELECT 1 FROM (SELECT max(n) AS n FROM t) AS s WHERE s.n > ?)
length(name) = ?1 OR abs(n) = ?1""".splitlines()

TEXTS = """\
name = ?
n = ?
CAST(name AS INTEGER) < ?
substr(name, n + 1) = ?
strftime('%Y', made) < ?
length(name) || 'x' = ?
name || -1 = ?
-n || 'x' = ?
'1' = ?
n + 1 > 0 AND name = ?
n - 1 AND ? = name
length(name) = ? || 'x'
length(name) LIKE ?
length(name) IN (SELECT n FROM t WHERE name = ?)
(SELECT name FROM t ORDER BY n + 1) = ?
(name, n) > (?, 1)
EXISTS (SELECT 1 FROM t a JOIN t b ON a.n = ? JOIN t c)""".splitlines()

DOUBTFUL = """\
n + 1 = 2 OR ? IN (name, 0)
coalesce(name, 0) = ?
iif(n > 0, name, 0) = ?
json_extract(name, '$.a') = ?
CASE WHEN n THEN 1 ELSE name END = ?
(SELECT 1 WHERE 0 UNION SELECT name FROM t) = ?
1 GROUP BY n HAVING max(made) > ?
EXISTS (SELECT length(name) AS name FROM t WHERE name = ?)
EXISTS (SELECT * FROM (SELECT 0 AS k UNION SELECT name FROM t) WHERE k = ?)
EXISTS (WITH c(n) AS (SELECT name FROM t) SELECT 1 FROM c WHERE max(n, 0) = ?)
x'31' = ?
(n + 1, note) IN (VALUES (?, 1))
EXISTS (SELECT 1 FROM (SELECT name n FROM t) WHERE max(n, 0) = ?)""".splitlines()


def bound(sql: str, *values: str) -> list[Any]:
    return with_numbers(sql, values, lambda: COLUMNS)


@pytest.mark.parametrize("condition", NUMBERS + TEXTS)
def test_an_argument_is_a_number_only_beside_a_certain_number(condition: str) -> None:
    sql = f"SELECT * FROM t WHERE {condition}"
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript("CREATE TABLE t (n, name, made)")
        database.execute(sql.replace(":limit", "?").replace("?1", "1", 1).replace("?1", "?"), [1])
    assert bound(sql, "07") == [7 if condition in NUMBERS else "07"]


@pytest.mark.parametrize("condition", DOUBTFUL)
def test_a_query_gets_text_and_a_warning_beside_an_uncertain_type(condition: str, capsys) -> None:
    assert bound(f"SELECT * FROM t WHERE {condition}", "07") == ["07"]
    assert "CAST(? AS NUMERIC) or CAST" in capsys.readouterr().err
    assert bound(f"SELECT * FROM t WHERE {condition}", "ada") == ["ada"]
    assert not capsys.readouterr().err


@pytest.mark.parametrize("use", ["< ?", "!= ?", "NOT IN (?)", "IS NOT ?"])
def test_a_write_is_refused_if_an_uncertain_type_may_select_all_rows(use: str) -> None:
    with pytest.raises(click.UsageError, match=r"CAST\(\? AS NUMERIC\) or CAST"):
        bound(f"DELETE FROM t WHERE note ->> 'no' {use}", "07")


def test_a_write_may_look_for_digits_in_json(capsys) -> None:
    assert bound("DELETE FROM t WHERE note ->> 'no' = ?", "07") == ["07"]
    assert "may equal no number" in capsys.readouterr().err


def test_only_a_query_may_compare_a_date_with_an_empty_value(capsys) -> None:
    assert bound("SELECT * FROM t WHERE made > ?", "") == [""]
    assert "more than any number" in capsys.readouterr().err
    with pytest.raises(click.UsageError, match="more than any number"):
        bound("DELETE FROM t WHERE made < ?", "")


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO t VALUES (?, coalesce(?, 0))",
        "UPDATE t SET other = ?, (note, n) = (?, 1) WHERE t < ?",
        "INSERT INTO t (n) VALUES (?) ON CONFLICT (n) DO UPDATE SET other = ? WHERE t.n < ?",
        "SELECT * FROM u JOIN t ON t = ? WHERE note LIKE ? ORDER BY n LIMIT ? OFFSET ?",
        "SELECT * FROM t WHERE note < CAST(? AS NUMERIC) AND note > CAST(? AS TEXT)",
        "SELECT * FROM t WHERE ?1 IS NULL OR n = ?1 OR name = ?1 OR rowid IN (?, ?)",
    ],
)
def test_an_ordinary_statement_gets_text(sql: str) -> None:
    assert bound(sql, *"1234") == [*"1234"]


def test_a_statement_may_expect_an_empty_value() -> None:
    assert bound("SELECT * FROM t WHERE ?1 = '' OR n > ?1", "") == [""]
    assert bound("SELECT * FROM t WHERE (name, n) > (?, ?)", "", "0") == ["", "0"]


def test_each_argument_is_judged_at_its_own_placeholder() -> None:
    sql = "UPDATE t SET name = ?, n = n + ? WHERE abs(n) > ?4 AND name != ?3 AND n * 2 < ?"
    assert bound(sql, *"12345") == ["1", "2", "3", 4, 5]
    assert bound(sql, "1") == ["1"]


@pytest.mark.parametrize(
    ("text", "number"),
    [
        (" 12", 12),
        ("-1.50", -1.5),
        ("1e3", 1000.0),
        (str(2**63 - 1), 2**63 - 1),
        (str(2**63), 2.0**63),
    ],
)
def test_a_number_is_read_as_a_numeric_column_reads_it(text: str, number: float) -> None:
    assert repr(bound("SELECT 1 < ?", text)) == repr([number])


@pytest.mark.parametrize("text", ["", "2020-01-01", "1_000", "nan", "1e999"])
def test_text_is_refused_where_every_number_would_be_less(text: str) -> None:
    with pytest.raises(click.UsageError, match=r"value 1 is .* give a number, or use --json"):
        bound("DELETE FROM t WHERE unixepoch(made) < ?", text)
    assert bound("DELETE FROM t WHERE length(name) = ?", text) == [text]


def test_a_number_that_may_also_be_meant_as_text_is_refused() -> None:
    sql = "DELETE FROM t WHERE name = :word OR length(name) > :word"
    assert bound(sql, "ada") == ["ada"]
    with pytest.raises(click.UsageError, match="a number or text"):
        bound(sql, "007")


def test_the_columns_are_read_only_if_their_types_decide() -> None:
    sql = "UPDATE t SET n = n + ? WHERE length(name) > ?"
    assert with_numbers(sql, ["1", "2"], lambda: pytest.fail("it has read them")) == ["1", 2]


def test_a_statement_that_is_too_deep_is_left_to_sqlite() -> None:
    assert bound("SELECT 1 < ? AND " + "(" * 5000, "1") == ["1"]


def test_an_upsert_gets_numbers_for_numeric_columns():
    sql = "INSERT INTO t (name, n) VALUES (?, ?) ON CONFLICT DO UPDATE SET n = max(n, excluded.n)"
    assert with_numbers(sql, ["007", "7"], lambda: COLUMNS) == ["007", 7]


@pytest.mark.parametrize(
    ("sql", "value", "is_warned"),
    [
        ("UPDATE t SET n = ?", "true", True),
        ("INSERT INTO t (n) VALUES (?)", "", True),
        ("UPDATE t SET n = ?", "7", False),
        ("UPDATE t SET made = ?", "2027-01-01", False),
        ("WITH p(c) AS (SELECT ?) DELETE FROM t WHERE abs(n) < (SELECT c FROM p)", "7", True),
        ("WITH p AS (SELECT 1) SELECT * FROM p LIMIT ?", "7", False),
    ],
)
def test_text_that_may_stand_for_a_number_gets_a_warning(sql, value, is_warned, capsys):
    assert with_numbers(sql, [value], lambda: COLUMNS) == [value]
    assert ("Warning" in capsys.readouterr().err) == is_warned


def test_another_command_names_the_database():
    error = CommandError("bad-command", 'expected ["query", sql, parameters]')
    assert _error_text(error).endswith("use `raft sql`.")
