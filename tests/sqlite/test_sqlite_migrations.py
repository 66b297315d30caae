"""Version 4: rebuilt tables, `user_version`, nothing temporary, and refusals that name a cause."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raft.codec import PLAIN
from raft.formats.records import encode_commands
from tests.sqlite.sqlite_node import TIME_US, Node, outcome
from tests.sqlite.sqlite_versions import FAMILY, many, run, switch
from tests.sqlite.sqlite_versions import node as node

LARGEST = 2**63 - 1
OFF = "PRAGMA foreign_keys = OFF"
REBUILD = [
    "CREATE TABLE fresh (id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
    'INSERT INTO fresh SELECT * FROM "Ärzte"',
    "/* now */ drop table if exists main.[ÄRZTE];",
    'ALTER TABLE fresh RENAME TO "Ärzte"',
]


def test_a_rebuild_keeps_the_rows_and_the_commands_around_it_have_foreign_keys(node: Node) -> None:
    commands = [
        many("INSERT INTO visit VALUES (1)"),
        many(OFF, *REBUILD, "PRAGMA foreign_key_check", "PRAGMA foreign_keys = ON"),
        many(OFF, "INSERT OR ROLLBACK INTO \"Ärzte\" VALUES (1, 'twice')"),
        many('DELETE FROM "Ärzte" WHERE id = 2'),
    ]
    start, offset, results = node.replica.last_applied + 1, 0, []
    records = encode_commands(start, 1, TIME_US, [PLAIN.encode(each) for each in commands])
    while offset < len(records):
        applied = node.replica.apply(records, offset, start, start + 4, float("inf"))
        offset = applied.offset
        results += [outcome(*each) for each in applied.results]
    assert [isinstance(each, list) for each in results] == [True, True, False, True]
    assert node.rows("SELECT * FROM visit") == [[1], [1]]
    assert "NOT NULL" in run(node, 'INSERT INTO "Ärzte" VALUES (3, NULL)')


@pytest.mark.parametrize(
    ("statements", "reason"),
    [
        (REBUILD, "an ON DELETE action that changes the rows of visit"),
        (["DROP TABLE IF EXISTS temp.visit", 'DROP TABLE "Ärzte"'], "the rows of visit"),
        (['DROP TABLE "Ärzte"', "DROP TABLE IF EXISTS other . visit"], "the rows of visit"),
        ([OFF, "DELETE FROM visit", 'DROP TABLE "Ärzte"'], "a foreign key of visit would"),
        (['ALTER TABLE "Ärzte" RENAME TO old', "DROP TABLE old"], "begin the command with PRAGMA"),
        (['DROP TABLE "Ärzte"', "SELECT 1", "DROP TABLE visit"], "(statement 1 of 3)"),
        ([OFF], "holds only within its command"),
        (["DELETE FROM visit", "PRAGMA legacy_alter_table = 1"], "holds only within its command"),
        (["DELETE FROM visit", OFF, *REBUILD], "statement 1 of the migration expects it on"),
        ([OFF, *REBUILD, "PRAGMA foreign_keys=1", "DELETE FROM visit"], "statement 7 of"),
        (["PRAGMA defer_foreign_keys = ON", *REBUILD], "defer_foreign_keys is not available"),
        ([OFF, *REBUILD, 'DELETE FROM "Ärzte"'], "2 of the references of visit would lead to no"),
        ([OFF, "CREATE TABLE fresh (id, name)", *REBUILD[1:]], "a foreign key of visit would"),
        ([f"{OFF}; SELECT 1", *REBUILD], "this PRAGMA foreign_keys is not available"),
    ],
)
def test_a_migration_that_would_lose_rows_or_break_keys_changes_nothing(
    node: Node, statements: list[str], reason: str
) -> None:
    before = node.rows("SELECT * FROM sqlite_schema")
    assert reason in run(node, *statements)
    assert node.rows("SELECT * FROM sqlite_schema") == before
    assert node.rows("SELECT * FROM visit") == [[1], [2]]
    assert "FOREIGN KEY" in run(node, "INSERT INTO visit VALUES (3)")


def test_tables_may_be_dropped_together_or_without_references(node: Node) -> None:
    assert run(node, 'DROP TABLE "Ärzte"', "DROP TABLE visit") == [[], []]
    assert isinstance(run(node, *FAMILY, "UPDATE visit SET doctor = NULL", *REBUILD), list)


@pytest.mark.parametrize(
    "link",
    [
        'CREATE TRIGGER g AFTER UPDATE ON middle BEGIN DELETE FROM "it\'s"; END',
        'CREATE TRIGGER g BEFORE UPDATE ON middle BEGIN INSERT INTO "it\'s" VALUES (2); END',
        'ALTER TABLE "it\'s" ADD b REFERENCES middle (a) ON UPDATE CASCADE',
    ],
)
def test_a_drop_does_not_reach_a_table_through_one_that_is_dropped_too(
    node: Node, link: str
) -> None:
    run(
        node,
        "CREATE TABLE top (id INTEGER PRIMARY KEY)",
        "CREATE TABLE middle (a UNIQUE REFERENCES top ON DELETE SET NULL)",
        'CREATE TABLE "it\'s" AS SELECT 1 AS a',
        link,
        "INSERT INTO top VALUES (1)",
        "INSERT INTO middle VALUES (1)",
    )
    run(node, 'UPDATE "it\'s" SET b = 1')
    assert "the rows of it's" in run(node, "DROP TABLE top", "DROP TABLE middle")
    allowed = 'DELETE FROM "it\'s"', "DROP TABLE middle", "DROP TABLE top", "DELETE FROM visit"
    assert run(node, *allowed) == [[]] * 4


@pytest.mark.parametrize("path", ["'wrong'", "CAST(x'f6' AS TEXT)"])
def test_a_key_that_cannot_be_read_does_not_stop_the_node(node: Node, path: str) -> None:
    key = f"""k AS (json_extract('1', {path})) REFERENCES "Ärzte" ON DELETE CASCADE"""
    assert run(node, "CREATE TABLE t AS SELECT 1", f"ALTER TABLE t ADD {key}") == [[], []]
    assert isinstance(run(node, *REBUILD), str)
    assert isinstance(run(node, OFF, *REBUILD), list)


def test_references_that_were_broken_before_do_not_prevent_a_migration(node: Node) -> None:
    with closing(sqlite3.connect(node.machine.path, isolation_level=None)) as as_if_loaded:
        as_if_loaded.execute("INSERT INTO visit VALUES (9)")
    found = run(node, OFF, *REBUILD, "PRAGMA foreign_key_check")
    assert found[-1] == [["visit", 3, "ÄRZTE", 0]] == node.rows("PRAGMA foreign_key_check")
    assert "2 of the references of visit" in run(node, OFF, "INSERT INTO visit VALUES (8)")


def test_legacy_alter_table_ends_with_its_command(node: Node) -> None:
    run(node, 'CREATE VIEW names AS SELECT name FROM "Ärzte"')
    legacy = "PRAGMA legacy_alter_table = ON"
    assert "no such table: nothing_here" in run(node, legacy, "SELECT * FROM nothing_here")
    assert "error in view names" in run(node, OFF, *REBUILD)
    assert isinstance(run(node, OFF, legacy, *REBUILD), list)
    assert "error in view names" in run(node, OFF, *REBUILD)


def test_user_version_changes_with_its_command_and_survives_a_snapshot(node: Node) -> None:
    assert run(node, "PRAGMA user_version = 7", "SELECT * FROM pragma_user_version") == [[], [[7]]]
    assert "no such table" in run(node, "PRAGMA user_version = 8", "DELETE FROM nothing_here")
    node.replica.restore(*node.replica.snapshot())
    assert node.rows("PRAGMA user_version") == node.rows("SELECT * FROM pragma_user_version")
    assert node.rows("PRAGMA user_version") == [[7]]


@pytest.mark.parametrize(
    ("column", "refusal"),
    [
        ("n DEFAULT 1 CHECK (n > 0)", ""),
        ("n DEFAULT 0 CHECK (n > 0)", "CHECK constraint failed"),
        ("n AS (doctor * 2) NOT NULL", ""),
        ("n AS (nullif(doctor, 1)) NOT NULL", "NOT NULL constraint failed"),
    ],
)
def test_a_new_column_is_checked_against_the_rows(node: Node, column: str, refusal: str) -> None:
    found = run(node, f"ALTER TABLE visit ADD COLUMN {column}")
    assert refusal in found if refusal else found == [[]]


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("CREATE TABLE temp.t (a)", "what is temporary"),
        ("CREATE TEMP TABLE t (a)", "what is temporary"),
        ("CREATE VIEW 'TEMP'.v AS SELECT 1", "what is temporary"),
        ("CREATE TRIGGER temp.g AFTER INSERT ON visit BEGIN SELECT 1; END", "what is temporary"),
        ("PRAGMA temp.user_version = 1", "what is temporary"),
        ("PRAGMA user_version = 2147483648", "32 bits"),
        ("PRAGMA application_id = shop", "32 bits"),
        ("PRAGMA quick_check", "PRAGMA quick_check is not available"),
        ("ATTACH ':memory:' AS other", "ATTACH is not available"),
        ("ANALYZE", "ANALYZE is not available"),
        ("SELECT count(*) FROM visit, _raft_notes", "_raft_notes: names that begin with"),
        ("INSERT INTO visit SELECT * FROM '_raft_notes'", "_raft_notes: names that begin with"),
        ("CREATE TABLE t (a REFERENCES _raft_notes (b))", "_raft_notes: names that begin with"),
        ("ALTER TABLE visit RENAME TO _RAFT_x", "_raft_x: names that begin with"),
        ("SELECT CAST(x'f6' AS TEXT)", "a text in the result is not UTF-8"),
        ("SELECT date(CAST(x'f6' AS TEXT))", "a text that is not UTF-8"),
        ("SELECT 1; SELECT ?", "more than one statement"),
        ("SELECT '\0'", "NUL character"),
        ("SELECT ?2", "the number of parameters is 0, and it needs 2"),
    ],
)
def test_a_refusal_of_a_command_names_its_cause(node: Node, sql: str, reason: str) -> None:
    assert reason in run(node, sql)


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("PRAGMA page_count", "PRAGMA page_count is not available; a query may use"),
        ("PRAGMA user_version = 1", "set PRAGMA user_version in a command"),
        ("DELETE FROM visit", "a query may only read"),
        ("UPDATE sqlite_master SET sql = ''", "may not be modified"),
        ("SELECT * FROM _raft_notes", "_raft_notes: names that begin with"),
        ("SELECT 1, CAST(x'f6' AS TEXT) AS town", "column 'town': a text in the result is not"),
    ],
)
def test_a_refusal_of_a_query_names_its_cause(node: Node, sql: str, reason: str) -> None:
    assert reason in str(node.query(sql))


def test_a_pragma_in_a_query_sees_the_newest_schema(node: Node) -> None:
    assert node.rows("SELECT 1") == [[1]]
    found: Any = node.rows("PRAGMA foreign_key_list(visit)")
    assert [each[2] for each in found] == ["ÄRZTE"]


def test_queries_work_with_json_functions_anywhere_in_the_schema(node: Node) -> None:
    run(
        node,
        "CREATE TABLE doc (body CHECK (json_valid(body)), kind AS (body ->> 'kind'))",
        "CREATE INDEX by_size ON doc (json_extract(body, '$.size'))",
        "CREATE VIEW parts AS SELECT key FROM doc, json_each(body)",
        """INSERT INTO doc VALUES ('{"kind": "pen"}')""",
    )
    assert node.rows("SELECT count(*) FROM visit") == [[2]]
    assert node.rows("SELECT kind, key FROM doc, parts") == [["pen", "kind"]]
    assert node.rows("SELECT name FROM pragma_table_info('visit')") == [["doctor"]]


@pytest.mark.filterwarnings("error::DeprecationWarning")
@pytest.mark.parametrize(
    ("places", "parameters", "expected"),
    [
        (":b, :a, :b", [1, 2], [1, 2, 1]),
        ("$2, $1, ':x' /* @y */", [1, 2], [1, 2, ":x"]),
        (":a, @a, $a::b(c)", [1, 2, 3], [1, 2, 3]),
        ("?, :a, ?4, ?, :a", [1, 2, 3, 4, 5], [1, 2, 4, 5, 2]),
        (":a, ?1, 0 AS b$c", [1], [1, 1, 0]),
        (":a, @b", {"a": 1, "b": 2, "more": 3}, [1, 2]),
        (":a, :b", [1], "the number of parameters is 1, and it needs 2"),
        (":a, :b", {"a": 1}, "no value for :b"),
        (":a, ?", {"a": 1}, "a question mark needs a list"),
        ("?", [2**63], "more than 64 bits"),
    ],
)
def test_parameters_are_bound_alike_under_every_python(
    node: Node, places: str, parameters: Any, expected: Any
) -> None:
    sql = f"SELECT {places}"
    asked = outcome(*node.replica.query(PLAIN.encode(["query", sql, parameters])))
    found: Any
    for found in (asked, *node.command(["execute", sql, parameters])):
        assert (
            expected in found.detail if isinstance(expected, str) else found["rows"] == [expected]
        )


@pytest.mark.parametrize(
    ("table", "column"),
    [
        ('"Öl" (id INTEGER PRIMARY KEY)', "id"),
        ("t (_rowid_)", "rowid"),
        ("t (rowid, _rowid_, oid, id INTEGER PRIMARY KEY)", "id"),
    ],
)
def test_the_largest_id_is_refused_whatever_the_names(node: Node, table: str, column: str) -> None:
    insert = f"INSERT INTO {table.split()[0]} ({column}) VALUES ({LARGEST})"
    assert f"must not hold the id {LARGEST}" in run(node, f"CREATE TABLE {table}", insert)
    assert run(node, "CREATE TABLE u (_rowid_)", f"INSERT INTO u VALUES ({LARGEST})") == [[], []]


def test_the_largest_id_is_refused_after_its_column_was_renamed_in_the_command(node: Node) -> None:
    first = "CREATE TABLE t (a INTEGER PRIMARY KEY)", "INSERT INTO t VALUES (1)"
    then = "ALTER TABLE t RENAME a TO b", f"INSERT INTO t VALUES ({LARGEST})"
    assert f"must not hold the id {LARGEST}" in run(node, *first, *then)


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize("conflict", ["IGNORE", "REPLACE"])
@pytest.mark.parametrize("column", ["a", "_rowid_"])
def test_ids_that_are_used_up_by_rows_that_do_not_stay_are_no_full_disk(
    tmp_path: Path, version: int, conflict: str, column: str
) -> None:
    node = Node(tmp_path)
    switch(node, version)
    run(node, f"CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, {column} UNIQUE)")
    rows = f"(1, 0), ({LARGEST - 1}, 0), (NULL, 0), (2, 0), (NULL, 0)"
    assert "largest id" in run(node, f"INSERT OR {conflict} INTO t VALUES {rows}")
    node.replica.close()


@pytest.mark.parametrize(
    ("more", "conflict"),
    [
        ("CREATE UNIQUE INDEX i ON t (a)", "OR REPLACE"),
        ("CREATE TRIGGER g AFTER INSERT ON t BEGIN DELETE FROM t WHERE oid != new.oid; END", ""),
        ("CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET oid = 1 WHERE b < new.b; END", ""),
    ],
)
def test_no_id_is_chosen_by_chance_behind_a_row_that_does_not_stay(
    node: Node, more: str, conflict: str
) -> None:
    run(node, "CREATE TABLE t (a, b)", more)
    insert = f"INSERT {conflict} INTO t (oid, a, b) VALUES ({{}}, 0, 1), (NULL, 0, 2)"
    assert "behind the largest id" in run(node, insert.format(LARGEST))
    assert run(node, insert.format(2**40) + " RETURNING oid") == [[[2**40], [2**40 + 1]]]


def test_a_batch_is_repeated_with_the_schema_from_before_it(node: Node) -> None:
    found = node.command(
        many("CREATE INDEX i ON visit (doctor)"),
        many("ALTER TABLE visit ADD COLUMN b AS (nothing_here)"),
        many("INSERT INTO visit VALUES (1)"),
        many('INSERT OR ROLLBACK INTO "Ärzte" (id) VALUES (1)'),
    )
    assert "UNIQUE constraint failed" in str(found[3])
    assert node.rows("SELECT count(*) FROM visit INDEXED BY i") == [[3]]


def test_strict_tables_are_refused_for_their_types_and_their_ids(node: Node) -> None:
    run(node, "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a BLOB AS (id) STORED) STRICT")
    # Newer versions of SQLite refuse the generated value first.
    assert run(node, f"INSERT INTO t VALUES ({LARGEST}), (NULL)").startswith(("the largest", "SQL"))
    found = run(node, "CREATE TABLE u (a INT) STRICT", "INSERT INTO u VALUES ('x')")
    assert found.startswith("SQLITE_CONSTRAINT_DATATYPE: cannot store TEXT")


def test_what_version_3_left_temporary_is_gone_on_a_running_node_too(tmp_path: Path) -> None:
    node = Node(tmp_path)
    switch(node, 3)
    assert run(node, "CREATE TABLE temp.t (a)", "SELECT * FROM t") == [[], []]
    switch(node, 4)
    assert "no such table: t" in run(node, "SELECT * FROM t")
    node.replica.close()


def test_a_dropped_trigger_does_not_let_a_prepared_statement_be_refused(tmp_path: Path) -> None:
    node = Node(tmp_path)
    run(node, "CREATE TABLE t (a)", "CREATE TABLE u (a)", f"INSERT INTO u (oid) VALUES ({LARGEST})")
    switch(node, 4)
    run(node, "CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE u SET a = 1; END")
    insert = "INSERT INTO t VALUES (1)"
    assert "no such table" in run(node, "DELETE FROM u", insert, "DELETE FROM nothing_here")
    assert run(node, "DROP TRIGGER g", insert) == [[], []]
    node.replica.close()


@pytest.mark.parametrize(
    ("definition", "named"),
    [
        (
            "TABLE log (zone DEFAULT 'utc', b power(3) REFERENCES log CHECK (b != 'utc'))",
            "",
        ),
        ("TABLE t (a DEFAULT (date('now', '+1 day')), b DEFAULT (strftime('utc', 'now')))", ""),
        ("INDEX i ON changes (a)", ""),
        ("TRIGGER g DELETE ON changes BEGIN INSERT INTO changes (a) VALUES ('localtime'); END", ""),
        ("TRIGGER g DELETE ON changes BEGIN SELECT (WITH log (a) AS (SELECT 1) SELECT 1); END", ""),
        ("TABLE t (a DEFAULT (abs(random())))", "random()"),
        ("TABLE t (a CHECK (a < datetime(max(a, 1), 'LocalTime')))", "'localtime'"),
        ("TRIGGER g DELETE ON changes BEGIN SELECT changes() AS n; END", "changes()"),
    ],
)
def test_a_schema_gets_a_warning_only_for_a_call(node: Node, definition: str, named: str) -> None:
    schema = ["CREATE TABLE changes (a)", f"CREATE {definition}"]
    found: Any = node.machine.query(["check_schema", [*schema]])
    assert found["errors"] == []
    assert [text.split()[0] for _, text in found["warnings"]] == named.split()
