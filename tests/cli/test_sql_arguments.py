"""An argument of `raft sql` is a number only where it is compared with a numeric expression."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from typing import Any

import click
import pytest

from raft.cli.sql.run import with_numbers

COLUMNS = [["t", "n", "INTEGER"], ["t", "Name", "TEXT"], ["t", "made", "DATE"], ["u", "n", "TEXT"]]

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
x'31' = ?
n + 1 > 0 AND name = ?
n - 1 AND ? = name
n + 1 = 2 OR ? IN (name, 0)
length(name) = ? || 'x'
length(name) LIKE ?
length(name) IN (SELECT n FROM t WHERE name = ?)
coalesce(name, 0) = ?
iif(n > 0, name, 0) = ?
json_extract(name, '$.a') = ?
CASE WHEN n THEN 1 ELSE name END = ?
(SELECT name FROM t ORDER BY n + 1) = ?
(SELECT 1 WHERE 0 UNION SELECT name FROM t) = ?
1 GROUP BY n HAVING max(made) > ?
EXISTS (SELECT 1 FROM u GROUP BY n HAVING max(n) > ?)
EXISTS (SELECT length(name) AS name FROM t WHERE name = ?)
EXISTS (SELECT * FROM (SELECT 0 AS k UNION SELECT name FROM t) WHERE k = ?)
EXISTS (WITH c(n) AS (SELECT name FROM t) SELECT 1 FROM c WHERE max(n, 0) = ?)
EXISTS (SELECT 1 FROM (SELECT name n FROM t) WHERE max(n, 0) = ?)""".splitlines()


def bound(sql: str, *values: str) -> list[Any]:
    return with_numbers(sql, values, lambda: COLUMNS)


@pytest.mark.parametrize("condition", NUMBERS + TEXTS)
def test_an_argument_is_a_number_only_beside_a_certain_number(condition: str) -> None:
    sql = f"SELECT * FROM t WHERE {condition}"
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript("CREATE TABLE t (n, name, made); CREATE TABLE u (n)")
        database.execute(sql.replace(":limit", "?").replace("?1", "1", 1).replace("?1", "?"), [1])
    assert bound(sql, "07") == [7 if condition in NUMBERS else "07"]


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
    sql = "SELECT * FROM t WHERE name = :word OR length(name) > :word"
    assert bound(sql, "ada") == ["ada"]
    with pytest.raises(click.UsageError, match="also used elsewhere"):
        bound(sql, "007")


def test_the_columns_are_read_only_if_their_types_decide() -> None:
    sql = "SELECT n AS m FROM t WHERE n > ? AND length(name) > ?"
    assert with_numbers(sql, ["1", "2"], lambda: pytest.fail("it has read them")) == ["1", 2]


def test_a_statement_that_is_too_deep_is_left_to_sqlite() -> None:
    assert bound("SELECT 1 < ? AND " + "(" * 5000, "1") == ["1"]
