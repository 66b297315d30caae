"""`raft sql` against a node with a SQLite database; the command line runs in a thread."""

from __future__ import annotations

import io
import json
import math
import random
import sqlite3
import struct
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import click
import pytest
import pytest_twisted
from pytest_twisted import ensureDeferred
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from raft.cli import main
from raft.machines.sqlite import SQLiteDatabase
from raft.node.recovery.restorations import Restorations
from raft.sqlite.cli import load, scripts, staging
from raft.sqlite.cli.dump import script_of
from raft.sqlite.cli.run import _print, is_query
from raft.transport.ports import address_of
from tests.node.running import Nodes

MUSIC = """
PRAGMA user_version = 7;
CREATE TABLE album (title, artist REFERENCES artist (id), made DEFAULT CURRENT_TIMESTAMP);
CREATE TABLE artist (id INTEGER PRIMARY KEY AUTOINCREMENT, "na""me;" TEXT);
CREATE TABLE tag (name PRIMARY KEY, loud AS (upper(name)) STORED) WITHOUT ROWID;
INSERT INTO artist VALUES (1, 'it''s; deferred'), (9, 'gone');
DELETE FROM artist WHERE id = 9;
INSERT INTO album (rowid, title, artist) VALUES (5, 'First
-- line', 1);
INSERT INTO tag VALUES ('pop');
CREATE INDEX by_title ON album (title) -- a comment
;
CREATE VIEW titles AS SELECT title FROM album;
CREATE TRIGGER tagged AFTER INSERT ON album BEGIN INSERT INTO tag VALUES (new.title); SELECT 1; END;
ANALYZE;
"""

Typed = Callable[..., Awaitable[tuple[int, str, str]]]


def content(database: sqlite3.Connection) -> list[Any]:
    database.text_factory = lambda text: ("text", text)
    theirs = "name NOT GLOB 'sqlite_stat*' AND name != '_raft_notes'"
    schema = database.execute(f"SELECT type, name FROM sqlite_schema WHERE {theirs}").fetchall()
    found = [sorted(schema), database.execute("PRAGMA user_version").fetchall()]
    for (_, kind), (_, name) in sorted(schema):
        if kind == b"table":
            ids = "" if name == b"tag" else "rowid,"
            found.append(repr(database.execute(f"SELECT {ids} * FROM {name.decode()}").fetchall()))
    return found


def content_of(path: Path) -> list[Any]:
    with closing(sqlite3.connect(path)) as database:
        return content(database)


def made(name: str, script: str) -> Path:
    with closing(sqlite3.connect(name)) as database:
        database.executescript(script)
    return Path(name)


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    for name in ("temporary", "work"):
        (tmp_path / name).mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "temporary"))
    monkeypatch.chdir(tmp_path / "work")
    started = Nodes(tmp_path)
    yield started
    pytest_twisted.blockon(Deferred.fromCoroutine(started.stop()))
    assert not list((tmp_path / "temporary").iterdir())


@pytest.fixture
def sql(nodes: Nodes, capsys: pytest.CaptureFixture[str]) -> Typed:
    async def typed(*words: str) -> tuple[int, str, str]:
        if not nodes.all:
            await nodes.found("a", machine=SQLiteDatabase(nodes.path / "machine"))
        address = address_of(nodes.all["a"].client_port)
        timeout = [] if "-t" in words else ["-t", "20"]
        code = await deferToThread(main.run, ["sql", *words, "-e", address, *timeout])
        return code, *capsys.readouterr()

    return typed


@pytest.mark.integration
@ensureDeferred
async def test_a_database_is_loaded_used_and_given_back(sql: Typed) -> None:
    music = made("music ?#.db", f"PRAGMA page_size = 1024; PRAGMA journal_mode = WAL; {MUSIC}")
    before = music.read_bytes()
    code, said, warned = await sql("load", str(music))
    assert (code, warned) == (0, "")
    assert ": 3 tables, " in said
    assert [(each, each.read_bytes()) for each in Path().iterdir()] == [(music, before)]
    assert (await sql("dump", "--database", "back.db"))[0] == 0
    assert content_of(Path("back.db")) == content_of(music)
    script = (await sql("dump"))[1]
    assert content_of(made("script.db", script)) == content_of(music)
    assert (await sql("INSERT INTO album (title) VALUES (?)", "--text", "it's"))[
        2
    ] == "1 row changed.\n"
    assert "FOREIGN KEY" in (await sql("DELETE FROM artist"))[2]
    Path("music.sql").write_text(script)
    assert "such as album, artist, tag; --replace" in (await sql("load", "music.sql"))[2]
    assert (await sql("load", "music.sql", "--replace", "--yes"))[0] == 0
    assert json.loads((await sql("dump", "again.sql", "--json"))[1])["tables"] == 3
    assert Path("again.sql").read_text() == script
    assert "already exists" in (await sql("dump", "again.sql"))[2]


BAD_SCRIPTS: dict[bytes, str] = {
    b"CREATE TABLE t (a UNIQUE);\n\n-- ;\nINSERT INTO t VALUES (1);INSERT INTO t\n VALUES (1);": (
        "line 4: UNIQUE constraint failed: t.a, in: INSERT INTO t VALUES (1);"
    ),
    b"BEGIN; CREATE TABLE t (a); INSERT INTO t VALUES (1);": "ends before its COMMIT",
    b"BEGIN; CREATE TABLE t (a); INSERT INTO t VALUES ('cut": "line 1: unrecognized token",
    b"BEGIN; CREATE TABLE t (a);\nROLLBACK; -- due to errors": "line 2: the script rolls back",
    b"CREATE TABLE t (a);\nINSERT INTO t VALUES ('\xfc');": "line 2: the text is not UTF-8",
    b"CREATE TABLE t (a);\nINSERT INTO t VALUES ('\0');": "line 2: ",
    b"ATTACH 'other.db' AS other;": "line 1: too many attached databases",
    b"VACUUM INTO 'other.db';": "line 1: too many attached databases",
    b".mode csv\nCREATE TABLE t (a);": "a command of the sqlite3 shell",
    b"CREATE VIRTUAL TABLE w USING fts5(a);": "virtual objects cannot be replicated",
    b"CREATE TABLE _raft_mine (a);": "table _raft_mine: ",
    b"CREATE TABLE t (a REFERENCES t DEFERRABLE INITIALLY DEFERRED);": "--immediate-foreign-keys",
    b"CREATE TABLE t (a); INSERT INTO t (rowid) VALUES (9223372036854775807)": "t holds the id",
    b"": "has no tables",
    b"\x1f\x8b\x08": "gzip -dc",
    b"SQLite format 3\0" + bytes(200): "cannot be read: file is not a database",
}


@pytest.mark.integration
@ensureDeferred
async def test_a_file_with_an_error_changes_nothing_and_the_error_is_named(sql: Typed) -> None:
    await sql("CREATE TABLE kept (a); INSERT INTO kept VALUES (1)")
    damaged = made("damaged", "CREATE TABLE t (a); INSERT INTO t VALUES ('abc')")
    made("damaged", "CREATE INDEX i ON t (a)")
    files = {
        **BAD_SCRIPTS,
        damaged.read_bytes().replace(b"abc", b"abd", 1): "is damaged: row 1 missing from index i",
        made("fts", "CREATE VIRTUAL TABLE w USING fts5(a)").read_bytes(): (
            "table w: virtual tables cannot be replicated, in: CREATE VIRTUAL TABLE w"
        ),
    }
    for file, reason in files.items():
        Path("bad").write_bytes(file)
        code, _, said = await sql("load", "bad", "--replace", "--yes")
        assert (code, said[:26]) == (1, "raft: nothing was loaded: ")
        assert reason in said
    assert (await sql("SELECT * FROM kept"))[1] == "a\n1\n"
    assert not Path("other.db").exists()


@pytest.mark.integration
@ensureDeferred
async def test_what_will_fail_later_is_loaded_with_a_warning(
    sql: Typed, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = rb"""CREATE TABLE t (id INTEGER PRIMARY KEY, a DEFAULT (random()),
        up REFERENCES t DEFERRABLE INITIALLY DEFERRED);
        INSERT INTO t VALUES (1, unistr('\u001b\\ deferred'), 5)"""
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(script)))
    code, _, warned = await sql("load", "-", "--immediate-foreign-keys")
    assert code == 0
    assert "table t will fail: random()" in warned
    assert "table t: 1 of its references lead to no row" in warned
    assert (await sql("SELECT a FROM t"))[1] == "a\n\\x1b\\ deferred\n"
    assert "FOREIGN KEY" in (await sql("INSERT INTO t VALUES (2, 0, 6)"))[2]


@pytest.mark.integration
@ensureDeferred
async def test_a_table_that_is_made_during_a_load_is_not_lost(
    sql: Typed, nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wrap(*arguments: Any, real: Any = load._wrap) -> Any:
        main.run(["sql", "CREATE TABLE early (a)", "-e", address_of(nodes.all["a"].client_port)])
        return real(*arguments)

    monkeypatch.setattr(load, "_wrap", wrap)
    assert "such as early" in (await sql("load", str(made("music.db", MUSIC))))[2]
    assert (await sql("SELECT * FROM early"))[0] == 0


@pytest.mark.integration
@ensureDeferred
async def test_a_table_that_is_made_after_the_last_chunk_of_a_load_is_not_lost(
    sql: Typed, nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def end(*arguments: Any, real: Any = Restorations.end) -> Any:
        await nodes.all["a"].write(["execute", "CREATE TABLE late (a)"])
        return await real(*arguments)

    monkeypatch.setattr(Restorations, "end", end)
    assert "such as late" in (await sql("load", str(made("music.db", MUSIC))))[2]
    assert (await sql("SELECT * FROM late"))[0] == 0


@pytest.mark.integration
@ensureDeferred
async def test_rows_are_printed_as_a_table_or_as_json(sql: Typed) -> None:
    rows = "SELECT 'pen' AS name, 1.5 AS price, x'00ff' AS code UNION ALL SELECT ?, 100, NULL"
    assert (await sql(rows, "--text", "a\nb"))[1].splitlines() == [
        "name  price  code",
        "pen     1.5  x'00ff'",
        "a\\nb    100  NULL",
    ]
    found = json.loads((await sql("--json", "SELECT ? + 1 AS n", "--number", "2"))[1])
    assert found == {"columns": ["n"], "rows": [[3]]}
    both = "BEGIN; CREATE TABLE t (a); INSERT INTO u VALUES (1); COMMIT;"
    assert (await sql(both))[2] == "raft: SQLITE_ERROR: no such table: u (statement 2 of 2)\n"
    assert "no such table" in (await sql("SELECT * FROM t"))[2]
    endless = "WITH RECURSIVE n (x) AS (SELECT 1 UNION ALL SELECT x FROM n) SELECT x FROM n"
    assert "add a LIMIT" in (await sql(endless))[2]
    assert "or not its parameters" in (await sql("SELECT ?"))[2]
    assert (await sql("-- nothing"))[0] == (await sql("--json", "load", "x"))[0] == 2


@pytest.mark.integration
@ensureDeferred
async def test_another_machine_is_left_alone(sql: Typed, nodes: Nodes) -> None:
    await nodes.found("a")
    made("music.db", MUSIC)
    for words in (["SELECT 1"], ["DELETE FROM t"], ["load", "music.db"], ["dump", "out"]):
        assert 'needs a new cluster with machine = "sqlite"' in (await sql(*words))[2]
    assert list(Path().iterdir()) == [Path("music.db")]


@pytest.mark.parametrize(
    ("statement", "reads"),
    [
        ("/* delete */ Select 1", True),
        ("WITH replace (x) AS (SELECT replace(1, 2, 3)) VALUES (1)", True),
        ("WITH a (x) AS (SELECT ')'), b AS (VALUES (1)) DELETE FROM t", False),
        ("CREATE VIEW v (a) AS SELECT 1", False),
        ("INSERT INTO t (a) SELECT 1", False),
    ],
)
def test_a_query_is_told_from_a_command(statement: str, reads: bool) -> None:
    assert is_query(statement) is reads


@pytest.mark.parametrize("size", [1, 7, 1 << 20])
def test_statements_end_at_the_same_places_wherever_the_chunks_do(size: int) -> None:
    found = list(scripts.statements(MUSIC[at : at + size] for at in range(0, len(MUSIC), size)))
    assert [each.line for each in found] == [2, 3, 4, 5, 6, 7, 8, 10, 11, 13, 14, 15]
    assert "\n".join(each.sql for each in found) == MUSIC.strip()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_a_script_is_read_as_other_programs_save_it(encoding: str, line_end: str) -> None:
    text = "-- ü\nSELECT 'a\nb';\n" + ("" if line_end == "\r" else "SELECT '\r\n'")
    file = io.BytesIO(text.replace("\n", line_end).encode(encoding))
    assert "".join(scripts.text_chunks(file)) == text


def test_a_dump_gives_every_value_back_exactly() -> None:
    rng = random.Random(1)
    reals = [struct.unpack("d", rng.randbytes(8))[0] for _ in range(3000)]
    values = [*reals, 5e-324, math.inf, -math.inf, 1.0, -(2**63), b"", "a\0b", "\r\n", "😀'", None]
    with closing(sqlite3.connect(":memory:")) as one, closing(sqlite3.connect(":memory:")) as two:
        one.execute("PRAGMA ignore_check_constraints = ON")
        one.execute("CREATE TABLE t (a, b INT PRIMARY KEY CHECK (b < unixepoch('now')))")
        one.executemany("INSERT INTO t VALUES (?, random())", [(each,) for each in values])
        one.execute("INSERT INTO t (rowid, a) VALUES (-1, CAST(x'ff' AS TEXT))")
        two.executescript("\n".join(script_of(one)))
        assert content(one) == content(two)


@pytest.mark.parametrize(
    ("value", "is_decimal"),
    [
        *((0.1, True), (-12.25, True), (19.99, True), (1e-7, True), (2.0**53 - 1, True)),
        # SQLite 3.40 reads the first two a bit off, and 3.54 does not.
        *((88.6764444228616, False), (4.537324363014688, False)),
        *((0.1 + 0.2, False), (1e23, False), (1e-23, False)),
    ],
)
def test_a_dump_has_only_decimals_that_every_sqlite_reads_exactly(
    value: float, is_decimal: bool
) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE t AS SELECT ? AS a", (value,))
        assert (f"VALUES({value!r});" in "".join(script_of(database))) == is_decimal


@pytest.mark.parametrize(
    ("mode", "suffixes"),
    [
        *(("WAL", ["", "-wal"]), ("WAL", ["", "-wal", "-shm"])),
        *(("DELETE", ["", "-journal"]), ("PERSIST", ["", "-journal"])),
    ],
)
def test_the_files_of_a_crashed_program_are_loaded_and_stay_as_they_are(
    tmp_path: Path, mode: str, suffixes: list[str]
) -> None:
    (tmp_path / "kept").mkdir()
    with closing(sqlite3.connect(tmp_path / "live", isolation_level=None)) as live:
        live.executescript(f"PRAGMA journal_mode = {mode}; PRAGMA cache_size = 1; {MUSIC}")
        expected = content(live)
        live.executescript("BEGIN; UPDATE album SET title = zeroblob(500000)")
        files = {
            tmp_path / f"kept/db{each}": (tmp_path / f"live{each}").read_bytes()
            for each in suffixes
        }
    for path, data in files.items():
        path.write_bytes(data)
    assert staging.stage(tmp_path / "kept/db", "db", tmp_path / "copy") == []
    assert content_of(tmp_path / "copy") == expected
    assert {path: path.read_bytes() for path in (tmp_path / "kept").iterdir()} == files


def test_files_that_change_while_they_are_copied_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = made(str(tmp_path / "db"), f"PRAGMA journal_mode = WAL; {MUSIC}")
    more = "INSERT INTO artist VALUES (2, zeroblob(9000))"
    monkeypatch.setattr("shutil.copyfile", lambda *_: made(str(source), more))
    with pytest.raises(click.ClickException, match="db changed while it was read"):
        staging.stage(source, "db", tmp_path / "copy")


@pytest.mark.parametrize(
    ("setting", "is_named"),
    [
        *(("recursive_triggers = ON", True), ("main.case_sensitive_like(1)", True)),
        *(("legacy_alter_table = ON", False), ("encoding = 'UTF-16le'", False)),
    ],
)
def test_a_script_runs_with_its_settings(tmp_path: Path, setting: str, is_named: bool) -> None:
    steps = """CREATE TABLE old (n); CREATE TABLE child (n REFERENCES old);
    CREATE TRIGGER up AFTER INSERT ON child WHEN new.n < 5
    BEGIN INSERT INTO child VALUES (new.n + 1); END;
    ALTER TABLE old RENAME TO t; INSERT INTO child VALUES (1);
    INSERT INTO t SELECT hex('a') || ('a' LIKE 'A') || sql FROM sqlite_schema RETURNING n"""
    (tmp_path / "script").write_text(f"PRAGMA {setting}; {steps}")
    warnings = staging.stage(tmp_path / "script", "script", tmp_path / "copy")
    expected = content_of(made(str(tmp_path / "with"), f"PRAGMA {setting}; {steps}"))
    assert content_of(tmp_path / "copy") == expected
    assert expected != content_of(made(str(tmp_path / "without"), steps))
    assert [each.split()[1] in setting for each in warnings] == [True] * is_named


@pytest.mark.integration
@ensureDeferred
async def test_a_migration_script_works_as_other_tools_write_it(sql: Typed) -> None:
    assert (await sql("load", str(made("music.db", MUSIC))))[0] == 0
    script = """PRAGMA defer_foreign_keys=ON; PRAGMA foreign_keys=OFF; BEGIN;
    CREATE TABLE fresh (id INTEGER PRIMARY KEY); INSERT INTO fresh SELECT id FROM artist;
    DROP TABLE artist; ALTER TABLE fresh RENAME TO artist; PRAGMA foreign_key_check; COMMIT;
    PRAGMA foreign_keys=ON; PRAGMA defer_foreign_keys=OFF;"""
    assert await sql(script) == (0, "", "1 row changed.\n")
    assert (await sql("PRAGMA user_version"))[1].split() == ["user_version", "7"]
    assert (await sql("PRAGMA main.user_version(8)"))[0] == 0
    assert (await sql("PRAGMA user_version"))[1].split() == ["user_version", "8"]
    assert "holds only within its command" in (await sql("PRAGMA foreign_keys = OFF"))[2]


@pytest.mark.integration
@ensureDeferred
async def test_a_script_is_read_as_a_load_reads_it(
    sql: Typed, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def piped(script: bytes, *words: str) -> tuple[int, str, str]:
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(script)))
        return await sql(*words)

    for script in b"", b"-- nothing yet\r\n;":
        assert await piped(script, "-") == (0, "", "The script has no statement.\n")
    assert await piped(b"", "-", "--json") == (0, "[]\n", "")
    assert (await sql(""))[0] == (await piped(b"", "-", "value"))[0] == 2
    for script, stored in [
        (b"-- it's\r\nCREATE TABLE t AS SELECT 'a\r\nb' AS a;\r\n", "610A62"),
        (b"CREATE TABLE t AS SELECT 'a\r\nb' AS a;\n", "610D0A62"),
    ]:
        for words in ["-"], ["load", "-"]:
            assert (await piped(script, *words))[0] == 0
            assert (await sql("SELECT hex(a) AS a FROM t"))[1].split() == ["a", stored]
            await sql("DROP TABLE t")


@pytest.mark.integration
@ensureDeferred
async def test_statistics_that_this_sqlite_lacks_are_left_out(sql: Typed) -> None:
    Path("dump.sql").write_text(
        """BEGIN; CREATE TABLE t (a); INSERT INTO t VALUES (1); ANALYZE sqlite_schema;
        INSERT INTO sqlite_stat4 VALUES ('t', 'i', '1', '0', '0', x'00');
        INSERT INTO "sqlite_stat3" VALUES ('t', 'i', '1', '0', '0', x'00'); COMMIT;"""
    )
    assert (await sql("load", "dump.sql"))[0] == 0
    assert (await sql("SELECT a FROM t"))[1] == "a\n1\n"


@pytest.mark.integration
@ensureDeferred
async def test_the_remedy_for_vacuum_shrinks_the_database(sql: Typed, nodes: Nodes) -> None:
    def size_bytes() -> int:
        return len(b"".join(nodes.all["a"].replica.machine.snapshot()))

    await sql("load", str(made("large.db", "CREATE TABLE t AS SELECT zeroblob(900000) AS a")))
    await sql("UPDATE t SET a = 1")
    assert "`raft sql dump FILE` and `raft sql load --replace FILE`" in (await sql("VACUUM"))[2]
    assert size_bytes() > 900_000
    await sql("dump", "small.sql")
    assert (await sql("load", "--replace", "small.sql", "--yes"))[0] == 0
    assert size_bytes() < 90_000


@pytest.mark.parametrize(
    ("result", "said"),
    [
        ({"changes": 3, "rowcount": 1}, "1 row changed.\n"),
        ({"changes": 3, "rowcount": -1}, "3 rows changed.\n"),
        ({"changes": 3}, "3 rows changed.\n"),
    ],
)
def test_the_count_is_the_statements_own_if_there_is_one(
    result: dict[str, int], said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    _print([{**result, "rows": []}])
    assert capsys.readouterr().err == said


@pytest.mark.integration
@ensureDeferred
async def test_a_rollback_is_refused_in_the_terms_of_a_script(sql: Typed) -> None:
    assert (
        "no ROLLBACK, SAVEPOINT, or lone BEGIN or COMMIT"
        in (await sql("BEGIN; SELECT 1; ROLLBACK"))[2]
    )


@pytest.mark.integration
@ensureDeferred
async def test_a_definition_that_writes_cannot_use_gets_a_warning(sql: Typed) -> None:
    assert await sql("CREATE TABLE log (a); CREATE VIEW v AS SELECT random()") == (0, "", "")
    trigger = "CREATE TRIGGER r AFTER INSERT ON log BEGIN UPDATE log SET a = randomblob(8); END"
    for definition in trigger, "CREATE TABLE t (a DEFAULT (randomblob(8)))":
        code, _, warned = await sql(definition)
        assert (code, warned[:8]) == (0, "Warning:")
        assert "use raft_uuid()" in warned


def test_a_script_may_define_the_tables_of_sqlite_as_dot_schema_does(tmp_path: Path) -> None:
    table = "CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT);"
    own = "CREATE TABLE sqlite_sequence(name,seq); CREATE TABLE sqlite_stat1(tbl,idx,stat);"
    (tmp_path / "script").write_text(table + own)
    assert staging.stage(tmp_path / "script", "script", tmp_path / "copy") == []
    assert content_of(tmp_path / "copy") == content_of(made(str(tmp_path / "plain"), table))


@pytest.mark.integration
@ensureDeferred
async def test_each_value_has_the_type_of_its_option(sql: Typed, monkeypatch: Any) -> None:
    monkeypatch.setenv("RAFT_JSON", "1")
    words = "--text 1.10 --number -1e-05 --value null --text=--json --number 007 --value true"
    printed = (await sql("SELECT ?, ?, ?, ?, ?, ?", *words.split()))[1]
    assert json.loads(printed)["rows"] == [["1.10", -1e-05, None, "--json", 7, 1]]
    await sql("""CREATE TABLE doc (j); INSERT INTO doc VALUES ('{"n": 5}'), ('{"n": 6}')""")
    delete = "DELETE FROM doc WHERE NOT (j->>'n' = ?)"
    code, _, said = await sql(delete, "5")
    assert (code, "--value if it is JSON" in said) == (2, True)
    for word in "", "null", "1,000", "nan", "1e999", "1" * 20:
        assert (await sql(delete, "--number", word))[0] in (1, 2)
    assert json.loads((await sql(delete, "--number", "5"))[1])["rowcount"] == 1


@pytest.mark.integration
@ensureDeferred
async def test_the_blocks_of_a_script_are_one_transaction(sql: Typed) -> None:
    script = "BEGIN; CREATE TABLE t (a NOT NULL); COMMIT; BEGIN; INSERT INTO t VALUES ({}); END"
    assert "NOT NULL" in (await sql(script.format("NULL")))[2]
    assert "lone BEGIN" in (await sql(f"BEGIN; {script.format(1)}"))[2]
    assert await sql(script.format(1)) == (0, "", "1 row changed.\n")


@pytest.mark.integration
@ensureDeferred
async def test_a_load_names_each_trigger_that_cannot_run(sql: Typed) -> None:
    triggers = {
        "indexes": "AFTER INSERT ON t BEGIN INSERT INTO search VALUES (new.a)",
        "works": "AFTER INSERT ON t BEGIN INSERT INTO v VALUES (raft_uuid())",
        "slugs": "AFTER UPDATE OF b ON t BEGIN SELECT slugify(new.b)",
        "forgets": "BEFORE DELETE ON t BEGIN DELETE FROM search",
        "views": "INSTEAD OF INSERT ON v BEGIN UPDATE t SET a = raft_uuid()",
    }
    script = "CREATE TABLE t (a, b, c AS (a)); CREATE VIEW v AS SELECT a FROM t;"
    script += "".join(f"CREATE TRIGGER {name} {text}; END;" for name, text in triggers.items())
    code, _, warned = await sql("load", str(made("triggers.db", script)))
    assert code == 0
    assert [line.partition("the trigger ")[2] for line in warned.splitlines()] == [
        "indexes will fail: no such table: main.search",
        "slugs will fail: no such function: slugify",
        "forgets will fail: no such table: main.search",
    ]
