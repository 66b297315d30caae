"""Programs for `sqlite3` have the same outcome in a cluster, except as the reference says."""

import re
import sqlite3
from contextlib import closing
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from raft.errors import BadCommand, CommandError
from raft.machines.sqlite import SQLiteDatabase
from raft.sqlite.cli.run import _without_transactions, is_query
from raft.sqlite.cli.scripts import statements
from tests.node.deployment import Deployment
from tests.sqlite.sqlite_programs import PROGRAMS, SHOP

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:The default date:DeprecationWarning"),
]

REFERENCE = Path(__file__).parents[2] / "docs/reference/sqlite.md"
TABLES = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name != '_raft_notes' ORDER BY 1"


class Connection:
    """The calls of `sqlite3`, each as the one command or query that the reference gives for it."""

    def __init__(self, cluster):
        self._cluster = cluster

    def execute(self, sql, parameters=()):
        if is_query(sql):
            found = self._cluster.read(["query", sql, parameters])
        else:
            found = self._cluster.write(["execute", sql, parameters])
        return SimpleNamespace(
            fetchall=lambda: [tuple(each) for each in found["rows"]],
            rowcount=found.get("rowcount", -1),
            description=[(each,) for each in found.get("columns", ())] or None,
        )

    def executemany(self, sql, parameters):
        found = self._cluster.write(["many", [[sql, each] for each in parameters]])
        return SimpleNamespace(rowcount=sum(each["rowcount"] for each in found))

    def executescript(self, script):
        found = _without_transactions([each.sql for each in statements(iter([script]))])
        self._cluster.write(["many", [[each] for each in found]])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    paths = (tmp_path_factory.mktemp(f"node{number}") for number in count())
    with Deployment(lambda: SQLiteDatabase(next(paths))) as cluster:
        cluster.advance(2)
        yield cluster
        assert not cluster.failures()


@pytest.fixture
def connection(cluster):
    made = Connection(cluster)
    made.executescript(SHOP)
    yield made
    sql = "SELECT type, name FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*'"
    objects = made.execute(f"{sql} AND name != '_raft_notes' AND type IN ('table', 'view')")
    drops = "".join(f"DROP {kind} {name};" for kind, name in objects.fetchall())
    made.executescript(f"PRAGMA foreign_keys = OFF; PRAGMA user_version = 0; {drops}")


def outcome_of(program, database):
    try:
        return program(database)
    except (sqlite3.Error, OverflowError, BadCommand, CommandError) as error:
        if getattr(database, "in_transaction", False):
            database.rollback()
        return error


def content_of(database):
    """Return the first rows of each table, and the number of all."""
    found = {}
    for (name,) in database.execute(TABLES).fetchall():
        sql = f"SELECT *, (SELECT count(*) FROM {name}) FROM {name} LIMIT 100"
        if rows := database.execute(sql).fetchall():
            found[name] = rows
    return found


@pytest.mark.parametrize(
    ("program", "row", "expected"), [pytest.param(*it, id=it[0].__name__) for it in PROGRAMS]
)
def test_a_program(connection, program, row, expected):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.executescript(SHOP)
        found, usual = outcome_of(program, connection), outcome_of(program, plain)
        if row and isinstance(expected, str):
            assert isinstance(found, Exception)
            assert expected in str(found)
            # Without an adapter, sqlite3 refuses such a value too.
            assert not isinstance(usual, Exception) or "Error binding parameter" in str(usual)
        elif row:
            assert found == expected != usual
        elif isinstance(usual, Exception):
            assert isinstance(found, CommandError)
            assert ("64 bits" if isinstance(usual, OverflowError) else str(usual)) in found.detail
        else:
            assert repr(found) == repr(usual)
        if not row:
            assert content_of(connection) == content_of(plain)


def test_the_reference_lists_exactly_the_differences():
    section = REFERENCE.read_text("utf-8").split("## Differences from `sqlite3`")[1]
    listed = re.findall(r"(?m)^\| (.*?) \|", section.split("\n## ")[0])[2:]
    rows = {row for _, row, _ in PROGRAMS if row}
    assert [each for each in listed if not each.startswith(tuple(rows))] == []
    assert len(listed) == len(rows)
    assert len(PROGRAMS) >= 50
