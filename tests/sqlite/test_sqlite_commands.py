"""Commands from version 2 on: the same on servers with different histories, or the same refusal."""

from __future__ import annotations

import sqlite3
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from raft.errors import CommandError
from raft.formats.records import Kind, encode, encode_version
from raft.interfaces import Value
from raft.machines.sqlite import SQLiteDatabase
from raft.replica.machine import CommandContext
from raft.sqlite import machine as sqlite_machine
from tests.sqlite.sqlite_node import TIME_US, Node

EXAMPLES = Path(__file__).with_name("sqlite_examples.toml")

BEFORE = """
CREATE TABLE item (id INTEGER PRIMARY KEY, name UNIQUE, price DEFAULT 1, more)
CREATE TABLE numbered (id INTEGER PRIMARY KEY AUTOINCREMENT, item REFERENCES item ON DELETE CASCADE)
CREATE TABLE dropped (a)
CREATE TABLE plain (a)
CREATE TABLE seen (id INTEGER PRIMARY KEY, x)
CREATE INDEX by_price ON item (price)
CREATE TRIGGER one AFTER UPDATE ON item BEGIN INSERT INTO seen (x) VALUES ('one'); END
CREATE TRIGGER two AFTER UPDATE ON item BEGIN INSERT INTO seen (x) VALUES ('two'); END
INSERT INTO item (name, price) VALUES ('a', 1), ('bb', 2), ('cc', 2), ('d', 2.25), ('ee', 0.1)
INSERT INTO numbered (item) SELECT id FROM item
DELETE FROM numbered WHERE item = 5
INSERT INTO plain SELECT name FROM item
DELETE FROM plain WHERE rowid < 3
DROP TABLE dropped
CREATE INDEX by_more ON item (price, name)
UPDATE item SET more = zeroblob(5000)
"""


class Server:
    """A machine of the newest version that applies commands in batches of its own."""

    def __init__(self, directory: Path, first_note_bytes: int) -> None:
        self.machine = SQLiteDatabase(directory)
        self.machine.open()
        self.machine.active_version = self.machine.version
        self.index = 0
        # Pages of notes lie between those of tables.
        self.note_bytes = first_note_bytes

    def apply(self, *commands: Value) -> list[Value]:
        self.machine.begin()
        results = [self.result(command) for command in commands]
        self.machine.commit(self.index, {b"%d" % self.index: bytes(self.note_bytes)})
        return results

    def result(self, command: Value) -> Value:
        self.index += 1
        context = CommandContext(b"seed", self.index, 1, self.index * 1_000_000)
        try:
            return self.machine.apply(command, context)
        except CommandError as error:
            return f"{error.reason}: {error.detail}"

    def execute(self, sql: str) -> Value:
        return self.apply(["execute", sql])[0]

    def content(self) -> list[Value]:
        schema = "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY rowid"
        found = [self.rows(schema)]
        for name in ("item", "numbered", "plain", "seen"):
            found.append(self.rows(f"SELECT rowid, * FROM {name}"))
        return found

    def rows(self, sql: str) -> Value:
        return self.machine.query(["query", sql])["rows"]  # type: ignore[index,call-overload]


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[list[Server]]:
    """One that applied all itself, and one that began with another one's snapshot."""
    live, source, restored = (
        Server(tmp_path / name, note_bytes)
        for name, note_bytes in (("live", 10), ("source", 9000), ("restored", 10))
    )
    for sql in BEFORE.strip().splitlines():
        assert live.execute(sql) == source.execute(sql), sql
    restored.machine.begin()
    restored.machine.restore(source.machine.snapshot())
    restored.machine.commit(live.index, {})
    restored.index = live.index
    pages = "SELECT name, rootpage FROM sqlite_schema ORDER BY name"
    assert live.rows(pages) != restored.rows(pages)
    yield [live, restored]
    for server in (live, source, restored):
        server.machine.close()


def listed(key: str) -> list[str]:
    """Return the statements that the manual shows."""
    return [each["sql"] for each in tomllib.loads(EXAMPLES.read_text("utf-8"))[key]]


def test_what_a_command_may_use_is_the_same_whatever_the_history(servers: list[Server]) -> None:
    for sql in listed("may"):
        one, two = (server.execute(sql) for server in servers)
        assert one == two, sql
        assert isinstance(one, dict), (sql, one)
        assert servers[0].content() == servers[1].content(), sql


def test_what_a_command_may_not_use_is_refused(servers: list[Server]) -> None:
    before = servers[0].content()
    for sql in listed("may_not"):
        for server in servers:
            assert str(server.execute(sql)).startswith("sql: "), sql
            assert server.content() == before


def test_the_log_says_from_when_on(tmp_path: Path) -> None:
    """A server of the first release applies the same log until then."""
    node = Node(tmp_path)
    sql = "SELECT rootpage FROM sqlite_schema"
    assert node.execute(sql) == {"changes": 0, "rows": [[2]]}
    record = encode(node.replica.last_applied + 1, 1, TIME_US, Kind.VERSION, encode_version(2))
    node.apply(record, 1)
    for _ in range(2):
        assert node.execute(sql) == {"changes": 0, "rows": [[None]]}
        node.restart()
    node.replica.close()


COUNT = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c)"
ENDLESS = f"INSERT INTO plain {COUNT} SELECT n FROM c"
DRAW = "INSERT INTO plain VALUES (raft_uuid()) RETURNING a, raft_random()"


def test_a_long_command_reports_progress(
    servers: list[Server], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite_machine, "COMMAND_STEPS", 500_000)
    live, _ = servers
    before = live.machine.progress
    live.apply(["execute", ENDLESS])
    assert live.machine.progress - before >= 50


def test_a_command_that_does_not_end_is_refused_and_those_of_its_batch_stand(
    servers: list[Server], monkeypatch: pytest.MonkeyPatch
) -> None:
    """SQLite takes back the whole transaction, and what chance chose before must come again."""
    monkeypatch.setattr(sqlite_machine, "COMMAND_STEPS", 500_000)
    live, restored = servers
    draw, endless, more = ["execute", DRAW], ["execute", ENDLESS], ["many", [[DRAW], [ENDLESS]]]
    together = live.apply(draw, endless, draw, more, draw)
    apart = [restored.apply(command)[0] for command in (draw, endless, draw, more, draw)]
    assert together == apart
    assert [str(each).startswith("too-long: ") for each in together] == [0, 1, 0, 1, 0]
    assert live.content() == restored.content()
    drawn = [each["rows"][0][0] for each in together[::2]]  # type: ignore[index,call-overload]
    assert live.rows("SELECT a FROM plain ORDER BY rowid DESC LIMIT 3") == [
        [x] for x in drawn[::-1]
    ]


@pytest.mark.slow
def test_steps_are_counted_from_the_command_on(
    servers: list[Server], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A server that ran the same statement before must not refuse it earlier than another."""
    monkeypatch.setattr(sqlite_machine, "COMMAND_STEPS", 50_000)
    live, restored = servers
    outcomes = set()
    for rows in range(2900, 3500, 10):
        sql = f"{COUNT} SELECT count(*) FROM (SELECT n FROM c LIMIT {rows})"
        for _ in range(rows % 7):
            live.execute(sql)
        one, two = live.execute(sql), restored.execute(sql)
        assert one == two, rows
        outcomes.add(isinstance(one, str))
    assert outcomes == {False, True}


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["SELECT zeroblob(1000)", f"{COUNT} SELECT n FROM c LIMIT 9"])
def test_the_bounds_of_an_answer_hold_for_the_whole_command(
    servers: list[Server], statement: str
) -> None:
    for server in servers:
        few, many = ["many", [[statement]] * 1000], ["many", [[statement]] * 1200]
        assert isinstance(server.apply(few)[0], list)
        assert str(server.apply(many)[0]).startswith("too-large: ")


@pytest.mark.parametrize("version", [1, 2, 3])
@pytest.mark.parametrize(
    "used",
    [
        ["INSERT INTO numbered (id) VALUES (9223372036854775807)"],
        ["UPDATE sqlite_sequence SET seq = 9223372036854775807"],
        [],
    ],
    ids=["the row", "the sequence", "within the statement"],
)
def test_a_table_without_more_ids_is_no_full_disk(
    servers: list[Server], version: int, used: list[str]
) -> None:
    """sqlite.org/autoinc.html: SQLite's answer is SQLITE_FULL for both."""
    insert = "INSERT INTO numbered (id) VALUES (9223372036854775807), (NULL)"
    for server in servers:
        server.machine.active_version = version
        for sql in used:
            server.execute(sql)
            insert = "INSERT INTO numbered (item) VALUES (NULL)"
        first, refused, last = server.apply(
            ["execute", DRAW], ["execute", insert], ["execute", DRAW]
        )
        assert isinstance(first, dict)
        assert isinstance(last, dict)
        assert isinstance(refused, str) == (version == 1 or not used)
    assert servers[0].content() == servers[1].content()


def test_no_id_is_chosen_by_chance(servers: list[Server]) -> None:
    """sqlite.org/autoinc.html: once the largest one is used, SQLite tries others at random."""
    for sql in (
        "INSERT INTO item (id) VALUES (9223372036854775807)",
        "INSERT INTO item (id) VALUES (9223372036854775807), (NULL)",
        "INSERT INTO plain (rowid) VALUES (9223372036854775806), (NULL)",
        "UPDATE item SET id = 9223372036854775807 WHERE id = 5",
        "UPDATE sqlite_sequence SET seq = 9.3e18",
    ):
        one, two = (server.execute(sql) for server in servers)
        assert one == two
        assert "9223372036854775807" in str(one), sql
        assert servers[0].content() == servers[1].content()


@pytest.mark.parametrize(
    "last",
    [
        "INSERT INTO item (id) VALUES (9223372036854775807)",
        "INSERT INTO item (id) VALUES (9223372036854775807), (100)",
        "UPDATE item SET id = 9223372036854775807 WHERE id = 6",
        "INSERT INTO item (name) VALUES ('x') ON CONFLICT DO UPDATE SET id = 9223372036854775807",
        "INSERT INTO plain VALUES (9223372036854775807)",
        "INSERT INTO sqlite_sequence VALUES ('b', 9223372036854775807)",
    ],
)
def test_the_largest_id_is_found_in_a_table_that_the_command_has_checked_before(
    servers: list[Server], last: str
) -> None:
    statements = [
        "DROP TRIGGER one",
        "DROP TRIGGER two",
        "CREATE TRIGGER copy AFTER INSERT ON plain BEGIN INSERT INTO seen VALUES (new.a, 0); END",
        "INSERT INTO item (name) VALUES ('x')",
        "INSERT INTO plain VALUES (100)",
        "INSERT INTO numbered (item) VALUES (1)",
        "INSERT INTO sqlite_sequence VALUES ('a', 1)",
        last,
    ]
    (result,) = servers[0].apply(["many", [[each] for each in statements]])
    assert "must not hold the id" in str(result)
    assert "statement 8 of 8" in str(result)


class Wrapping:
    """A connection whose counter of changed rows is about to pass the end of its 32 bits."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.connection = connection
        self.start = 2**31 - 2 - connection.total_changes

    @property
    def total_changes(self) -> int:
        return (self.connection.total_changes + self.start + 2**31) % 2**32 - 2**31

    def __getattr__(self, name: str) -> object:
        return getattr(self.connection, name)


def test_no_answer_holds_what_a_process_counts(servers: list[Server]) -> None:
    """sqlite.org/c3ref/total_changes.html"""
    servers[0].machine._database = Wrapping(servers[0].machine._database)  # type: ignore[assignment,arg-type]
    one, two = (server.execute("UPDATE item SET price = 1") for server in servers)
    assert one == two == {"changes": 15, "rowcount": 5, "rows": []}


def test_a_default_that_may_not_be_used_spoils_nothing_else(servers: list[Server]) -> None:
    """Newer versions of SQLite ask for its functions wherever the column is used."""
    for server in servers:
        assert isinstance(server.execute("CREATE TABLE d (a, b DEFAULT (random()))"), dict)
        assert "not the same on every server" in str(server.execute("INSERT INTO d (a) VALUES (1)"))
        assert isinstance(server.execute("INSERT INTO d VALUES (1, 2)"), dict)
        assert server.execute("UPDATE d SET a = 5 RETURNING *")["rows"] == [[5, 2]]
        assert server.rows("SELECT * FROM d") == [[5, 2]]
