"""All small statements with one argument of `raft sql`, against what their user means.

The user means an argument of the type of the stored values. A statement must give that result on
SQLite, or get a refusal or a warning with a remedy that gives it.
"""

from __future__ import annotations

import io
import random
import sqlite3
from collections import Counter
from contextlib import closing, redirect_stderr
from functools import cache, partial
from itertools import product
from typing import Any

import click
import pytest

from raft.cli.sql.run import _columns, with_numbers
from tests.tiers import ci_and_deep

SCHEMA = """
CREATE TABLE t (i INTEGER, r REAL, p DECIMAL(9, 2), n NUMERIC, d DATE, s TEXT, b BLOB, u, j TEXT);
CREATE VIEW v AS SELECT i AS vi, s AS vs, coalesce(u, u) AS computed FROM t;
"""
NUMBERS = {"1000": 1000, "0": 0, "1.10": 1.1, "007": 7}
WORDS = ["pen", "2024-05-01"]
ARGUMENTS = [*NUMBERS, "", "1,000", *WORDS]

OF_NUMBERS = """i; t.i; r; p; t.rowid; vi; i + 0; -i; abs(u); sum(u); max(i); coalesce(i, 0); +i
CAST(u AS REAL); CASE WHEN i THEN r ELSE 0 END; (SELECT max(i) FROM t); (SELECT i FROM t); total"""
OF_TEXTS = """s; vs; s COLLATE NOCASE; lower(s); substr(s, 1, 4); strftime('%Y', s); s || ''; max(s)
coalesce(s, ''); CAST(u AS TEXT); CASE WHEN 1 THEN s END; (SELECT min(s) FROM t)"""
UNDECLARED = """n; d; b; u; copied; computed; j ->> 'a'; json_extract(j, '$.a'); max(u); max(n)
coalesce(u, 0); coalesce(d, ''); iif(1, u, s); CASE WHEN 1 THEN u END; (SELECT u FROM t); named"""
SOURCES = {
    **dict.fromkeys(["vi", "vs", "computed"], "v"),
    "copied": "c",
    "total": "(SELECT sum(i) AS total FROM t GROUP BY i)",
    "named": "(WITH w(named) AS (SELECT u FROM t) SELECT * FROM w)",
}
BY_ORDER = """X < ?; X > ?; ? >= X; X BETWEEN ? AND X; ? NOT BETWEEN X AND X; max(X, ?); min(?, X)
CASE WHEN X < ? THEN 1 END; coalesce(X, X) < ?; X < coalesce(?, NULL); X < (SELECT ?)
(X, X) < (?, X); X < ? COLLATE BINARY"""
BY_EQUALITY = """X = ?; X != ?; X IS NOT ?; X IN (?, NULL); X NOT IN (?); ? IN (X, X); nullif(X, ?)
CASE X WHEN ? THEN 1 END; coalesce(X, X) = ?; X IN (VALUES (?)); ? IN (SELECT Y)"""


def each_of(text: str) -> list[str]:
    return text.replace("\n", "; ").split("; ")


def is_left_to_the_user(side: str, argument: str) -> bool:
    """Name the statements on numbers that look exactly like working statements on text."""
    return argument in WORDS and side in each_of(UNDECLARED)


def must_run(side: str, use: str, argument: str, of_numbers: bool) -> bool:
    if side in ("n", "d") and use in ("X < ?", "X = ?", "X != ?", "X BETWEEN ? AND X"):
        return argument not in ("", "1,000")
    if side in each_of(UNDECLARED):
        return argument in WORDS
    return argument in NUMBERS or not of_numbers


def fill(database: sqlite3.Connection, seed: int, of_numbers: bool) -> None:
    rng = random.Random(seed)
    numbers = [*NUMBERS.values(), *(rng.randrange(-50, 5000) for _ in range(4))]
    database.executescript(SCHEMA)
    insert = "INSERT INTO t VALUES (?1, ?1, ?1, ?1, ?1, ?1, ?1, ?1, json_object('a', ?1))"
    values = numbers if of_numbers else [*ARGUMENTS, *map(str, numbers)]
    database.executemany(insert, [[each] for each in rng.sample(values, len(values))])
    database.execute("CREATE TABLE c AS SELECT coalesce(u, u) AS copied FROM t")


def judge(database: sqlite3.Connection, side: str, use: str, text: str, of_numbers: bool) -> str:
    def rows(sql: str, parameters: list[Any]) -> list[Any]:
        return database.execute(sql, parameters).fetchall()

    source = SOURCES.get(side, "t")
    sql = f"SELECT {use.replace('X', side).replace('Y)', f'{side} FROM {source})')} FROM {source}"
    meant = NUMBERS.get(text, text) if of_numbers else text
    has_meaning = not of_numbers or text in NUMBERS or use in each_of(BY_EQUALITY)
    columns = cache(partial(_columns, lambda query: {"rows": rows(*query[1:])}, sql))
    try:
        with redirect_stderr(io.StringIO()) as warning:
            bound = with_numbers(sql, [text], columns)
    except click.UsageError as error:
        # With --json, the user binds `meant` itself.
        if "--json" not in error.message:
            return "wrong"
        return "needlessly refused" if must_run(side, use, text, of_numbers) else "refused"
    if "--json" in warning.getvalue():
        return "needlessly refused" if must_run(side, use, text, of_numbers) else "warned"
    if has_meaning and rows(sql, bound) == rows(sql, [meant]):
        return "right"
    return "left" if of_numbers and is_left_to_the_user(side, text) else "wrong"


@pytest.mark.slow
@pytest.mark.parametrize("seed", ci_and_deep(range(3), 1))
def test_a_statement_does_what_its_user_means_or_is_refused(seed: int) -> None:
    outcomes = {}
    for of_numbers, declared in ((True, OF_NUMBERS), (False, OF_TEXTS)):
        sides, uses = each_of(f"{declared}\n{UNDECLARED}"), each_of(f"{BY_ORDER}\n{BY_EQUALITY}")
        with closing(sqlite3.connect(":memory:")) as database:
            fill(database, seed, of_numbers)
            for case in product(sides, uses, ARGUMENTS, [of_numbers]):
                outcomes[case] = judge(database, *case)
    print(Counter(outcomes.values()))
    failed = [each for each in outcomes.items() if each[1] in ("wrong", "needlessly refused")]
    assert not failed[:: len(failed) // 20 + 1]


STORES = """UPDATE t SET i = 1, X = @; INSERT INTO t (r, X) VALUES (1, @)
INSERT OR IGNORE INTO main.t (X, r) VALUES (NULL, 1), (@, 2) RETURNING i, r
REPLACE INTO t (r, "X") SELECT 1, @ FROM t; INSERT INTO t VALUES (ROW)
INSERT INTO t (rowid) VALUES (1) ON CONFLICT DO UPDATE SET r = 1, X = @"""
VALUES = """?; coalesce(?, 0); CAST(? AS TEXT); CAST(? AS NUMERIC); ? + 1; max(?, 1)
json_set('{}', '$.a', ?); json_insert('{}', '$.a', ?); json_replace('{"a":1}', '$.a', ?)
json_array(1, ?); json_object('a', ?); json_quote(?); json_array(CAST(? AS TEXT))"""


@pytest.mark.parametrize("store", each_of(STORES))
def test_a_warning_comes_if_the_type_of_a_stored_value_matters(store: str) -> None:
    def stored(sql: str, value: object) -> tuple[list[Any], list[list[str]]]:
        with closing(sqlite3.connect(":memory:")) as database:
            database.executescript(f"{SCHEMA} INSERT INTO t (i) VALUES (1)")
            database.execute(sql, [value]).fetchall()
            columns = _columns(lambda it: {"rows": database.execute(*it[1:]).fetchall()}, sql)
            return database.execute("SELECT * FROM t").fetchall(), columns

    for column, value in product("pnsu", each_of(VALUES)):
        row = ", ".join(value if each == column else "NULL" for each in "irpndsbuj")
        sql = store.replace("X", column).replace("@", value).replace("ROW", row)
        meant, columns = stored(sql, 6)
        with redirect_stderr(io.StringIO()) as warning:
            (bound,) = with_numbers(sql, ["6"], columns.copy)
            assert with_numbers(sql.replace("max", "ifnull"), ["pen"], columns.copy) == ["pen"]
        assert warning.getvalue().count("--json") == (stored(sql, bound)[0] != meant), sql
