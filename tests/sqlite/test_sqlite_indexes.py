"""Computed indexes are rebuilt if another SQLite has written the database, and only then.

Here the other one is this one with another `abs`. `test_sqlite_libraries.py` has two real ones.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from raft.errors import StateMachineFailed
from raft.machines.sqlite import SQLiteDatabase
from raft.sqlite import computed_indexes
from tests.sqlite.sqlite_node import Node
from tests.sqlite.sqlite_versions import run

SCHEMA = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, a, b AS (abs(a)))",
    "CREATE INDEX of_column ON t (b)",
    "CREATE INDEX of_expression ON t (abs(a))",
    "CREATE INDEX partial ON t (a) WHERE abs(a) > 0",
    "CREATE INDEX plain ON t (a)",
    "INSERT INTO t (a) VALUES (-1), (1)",
]
COMPUTED = ["of_column", "of_expression", "partial"]
UNIQUE = "CREATE UNIQUE INDEX only_one ON t (abs(a))"


@contextmanager
def other_sqlite() -> Iterator[None]:
    connect = sqlite3.connect

    def other(*arguments: Any, **options: Any) -> sqlite3.Connection:
        opened: sqlite3.Connection = connect(*arguments, **options)
        opened.create_function("abs", 1, lambda value: value, deterministic=True)
        return opened

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sqlite3, "connect", other)
        patch.setattr(computed_indexes, "_WRITER", b"SQLite 3.0.0")
        yield


@pytest.fixture
def rebuilt(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    names: list[str] = []
    rebuild = computed_indexes.rebuild
    monkeypatch.setattr(
        computed_indexes, "rebuild", lambda run, name: names.append(name) or rebuild(run, name)
    )
    return names


def verdict(path: Path) -> str:
    with closing(sqlite3.connect(path)) as database:
        return str(database.execute("PRAGMA integrity_check(1)").fetchone()[0])


def written_by_other(directory: Path, *more: str) -> tuple[Node, bytes]:
    """Return a stopped node, and its snapshot."""
    with other_sqlite(), closing((node := Node(directory)).replica):
        assert isinstance(run(node, *SCHEMA, *more), list)
        snapshot = b"".join(node.machine.snapshot())
    assert verdict(node.machine.path) != "ok"
    return node, snapshot


def test_a_start_rebuilds_them_once(tmp_path: Path, rebuilt: list[str]) -> None:
    node, _ = written_by_other(tmp_path)
    node.start()
    node.restart()
    assert verdict(node.machine.path) == "ok"
    assert node.execute("DELETE FROM t WHERE b = 1")["changes"] == 2
    node.restart()
    node.replica.close()
    assert sorted(rebuilt) == COMPUTED


@pytest.mark.parametrize(
    "change",
    [
        "DELETE FROM _raft_notes WHERE key = CAST('engine' AS BLOB)",
        "UPDATE _raft_notes SET value = ? WHERE key = CAST('engine' AS BLOB)",
    ],
)
def test_the_commits_of_an_earlier_release_may_be_of_any_sqlite(
    node: Node, rebuilt: list[str], change: str
) -> None:
    run(node, *SCHEMA)
    with closing(sqlite3.connect(node.machine.path, isolation_level=None)) as database:
        read = "SELECT value FROM _raft_notes WHERE key = CAST('engine' AS BLOB)"
        earlier = database.execute(read).fetchone()
        run(node, "INSERT INTO t (a) VALUES (2)")
        database.execute(change, earlier[: change.count("?")])
    node.restart()
    assert sorted(rebuilt) == COMPUTED


def test_a_snapshot_is_rebuilt_only_if_it_is_of_another_sqlite(
    tmp_path: Path, rebuilt: list[str]
) -> None:
    _, snapshot = written_by_other(tmp_path / "other")
    with closing(SQLiteDatabase(tmp_path / "own")) as machine:
        machine.open()
        for _ in range(2):
            machine.restore(iter([snapshot]))
            machine.commit(1, {b"0": b"progress"})
            assert (verdict(machine.path), sorted(rebuilt)) == ("ok", COMPUTED)
            snapshot = b"".join(machine.snapshot())
        machine.close()
        assert machine.open() == [(b"0", b"progress")]
    assert len(rebuilt) == len(COMPUTED)


def test_an_index_that_cannot_be_built_is_named_and_the_other_sqlite_still_works(
    tmp_path: Path,
) -> None:
    node, _ = written_by_other(tmp_path, UNIQUE, "CREATE INDEX last ON t (abs(a), id)")
    with pytest.raises(StateMachineFailed, match=r"the index only_one .*UNIQUE.* drop the index"):
        node.start()
    node.machine.close()
    with other_sqlite():
        node.start()
        assert verdict(node.machine.path) == "ok"
        run(node, "DROP INDEX only_one")
    node.restart()
    node.replica.close()
    assert verdict(node.machine.path) == "ok"


@pytest.mark.parametrize(
    ("column", "is_computed"),
    [
        ("a", False),
        ("a REAL DEFAULT NULL", False),
        ("a TEXT DEFAULT 'new'", False),
        ("a INTEGER DEFAULT -1", False),
        ("a DEFAULT CURRENT_TIMESTAMP", False),
        ("a AS (id) STORED", False),
        ("a AS (id)", True),
        ("a DEFAULT 1.0", True),
        ("a TEXT DEFAULT 0.1", True),
        ("a REAL DEFAULT '0.1'", True),
    ],
)
def test_a_column_is_computed_if_it_is_virtual_or_a_default_may_stand_for_it(
    column: str, is_computed: bool
) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(f"CREATE TABLE t (id PRIMARY KEY DEFAULT 1.0, {column} UNIQUE)")
        found = list(computed_indexes.computed_indexes(database.execute))
        for name in found:
            computed_indexes.rebuild(database.execute, name)
    assert len(found) == is_computed
