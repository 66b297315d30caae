"""Version 6 of the SQLite machine refuses a statement that multiplies rows."""

from __future__ import annotations

from typing import Any

import pytest

from raft.sqlite import products
from tests.sqlite.sqlite_node import Node, reason
from tests.sqlite.sqlite_versions import node, run, switch

__all__ = ["node"]

NO_UTF_8 = "CAST(x'ff' AS TEXT) || hex(zeroblob(25))"
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 30)"


@pytest.fixture
def shop(node: Node, monkeypatch: pytest.MonkeyPatch) -> Node:
    """Two tables of 30 rows, one of which is above the limit by itself."""
    monkeypatch.setattr(products, "PRODUCT_BYTES", 1000)
    run(
        node,
        f"CREATE TABLE Customer AS {NUMBERS} SELECT i, {NO_UTF_8} AS notes FROM n",
        f"CREATE TABLE sale AS {NUMBERS} SELECT i AS buyer FROM n",
        "CREATE TABLE report (buyer, i, notes, UNIQUE (buyer, i))",
        "CREATE VIEW pairs AS SELECT * FROM sale, customer",
    )
    switch(node, 6)
    return node


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("CREATE TABLE other AS SELECT * FROM sale, customer;", []),
        ("INSERT INTO report SELECT * FROM pairs -- all", []),
        ("REPLACE INTO report (buyer, i, notes) SELECT * FROM sale JOIN customer", []),
        ("WITH p AS (SELECT * FROM pairs) INSERT OR IGNORE INTO report SELECT * FROM p", []),
        ("INSERT INTO report WITH p AS (SELECT * FROM pairs LIMIT 999) SELECT * FROM p", []),
        (
            "INSERT INTO report SELECT * FROM pairs WHERE i > ? ORDER BY i % ? RETURNING ?",
            [0, 2, 3],
        ),
        (
            "INSERT INTO report SELECT * FROM pairs WHERE i > :i ON CONFLICT DO UPDATE SET i = :n",
            {"i": 0, "n": 1},
        ),
        (
            "CREATE TABLE x AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT i FROM n",
            [],
        ),
    ],
)
def test_a_product_fails_alone(shop: Node, sql: str, parameters: Any) -> None:
    sell = ["execute", "INSERT INTO sale VALUES (1)"]
    _, error, _ = shop.command(sell, ["execute", sql, parameters], sell)
    assert (reason(error), "LIMIT -1" in error.detail) == ("too-large", True)
    counts = run(shop, "SELECT count(*) FROM sale", "SELECT count(*) FROM report")
    assert counts == [[[32]], [[0]]]


@pytest.mark.parametrize(
    ("select", "count"),
    [
        ("SELECT * FROM pairs LIMIT -1", 900),
        ("SELECT * FROM pairs WHERE buyer = i", 30),
        ("SELECT i, raft_uuid(), notes FROM customer ORDER BY 1", 30),
        ("SELECT 0, i, notes FROM customer UNION ALL SELECT buyer, 0, '' FROM sale", 60),
        (f"{NUMBERS} SELECT i, i, i FROM n", 30),
    ],
)
def test_a_copy_a_join_a_small_product_and_one_with_a_limit_pass(
    shop: Node, select: str, count: int
) -> None:
    assert shop.execute(f"INSERT INTO report {select}")["rowcount"] == count


def test_version_5_stores_a_product(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(products, "PRODUCT_BYTES", 1)
    switch(node, 5)
    assert run(node, f"CREATE TABLE numbers AS {NUMBERS} SELECT i FROM n") == [[]]


@pytest.mark.parametrize(
    "select", ["* FROM missing", "1, 2, random() FROM sale", "1, 2, ? FROM sale"]
)
def test_the_check_changes_no_other_refusal(shop: Node, select: str) -> None:
    sql = f"INSERT INTO report SELECT {select}"
    assert run(shop, sql) == run(shop, f"{sql} LIMIT -1") != [[]]


def test_the_select_of_a_single_table_runs_only_once(shop: Node, monkeypatch) -> None:
    monkeypatch.setattr(products, "_are_large", None)
    run(shop, 'CREATE TABLE copy AS SELECT * FROM "Customer" WHERE i > 1')
    assert run(shop, "SELECT count(*) FROM copy") == [[[29]]]


def test_a_cached_check_does_not_count_the_tables_of_a_former_view(shop: Node) -> None:
    """A node that has restarted has no cache, and must decide as the others do."""
    large = "CREATE TABLE large AS SELECT buyer FROM pairs LIMIT -1"
    run(shop, large, "CREATE VIEW v AS SELECT 1, 2, buyer FROM large WHERE buyer < 0")
    insert = "INSERT INTO report SELECT * FROM v"
    assert run(shop, insert) == [[]]
    run(shop, "DROP VIEW v", "CREATE VIEW v AS SELECT * FROM pairs")
    assert reason(shop.execute(insert)) == "too-large"


def test_a_repeated_statement_prepares_its_check_only_once(shop: Node) -> None:
    insert = "INSERT INTO report SELECT * FROM pairs WHERE buyer = i AND i = ?"
    before = shop.machine._count
    shop.command(["many", [[insert, [each]] for each in range(10)]])
    assert shop.machine._count - before == 2
    assert run(shop, "SELECT count(*) FROM report") == [[[9]]]
