"""The checksum by which nodes compare their rows."""

from __future__ import annotations

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from zope.interface.verify import verifyObject

from raft.replica.checksums import ChecksumAbandoned, IChecksummedStateMachine, IChecksumView
from raft.sqlite.checksums import ChecksumView
from tests.sqlite.sqlite_node import Node

SCRIPT = '''
CREATE TABLE t (a, b); INSERT INTO t VALUES (1, 'x'), (0.1, x'00'), (NULL, CAST(x'ff' AS TEXT));
CREATE TABLE "Ö""" (k PRIMARY KEY, v, twice AS (v * 2) STORED) WITHOUT ROWID;
INSERT INTO "Ö""" VALUES ('a', 2), ('b', 1); CREATE INDEX covering ON "Ö""" (v, twice);
CREATE TABLE n (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO n VALUES (5);
CREATE TABLE hiding (ROWID, _rowid_); INSERT INTO hiding VALUES (1, 1);
'''
WIDE = f"CREATE TABLE wide ({', '.join(f'c{n}' for n in range(2000))});"

CHANGES = [
    "",
    "UPDATE t SET a = 1.0 WHERE a = 1",
    "UPDATE t SET a = '1' WHERE a = 1",
    "UPDATE t SET a = 0.10000000000000002 WHERE a = 0.1",
    "UPDATE t SET b = CAST(b AS BLOB) WHERE a = 1",
    "UPDATE t SET b = CAST(x'7800' AS TEXT) WHERE a = 1",
    "UPDATE t SET b = CAST(x'fe' AS TEXT) WHERE a IS NULL",
    "UPDATE t SET a = b, b = a",
    "UPDATE t SET rowid = 9 WHERE rowid = 3",
    "UPDATE hiding SET oid = 2",
    'UPDATE "Ö""" SET v = 3 - v',
    "UPDATE sqlite_sequence SET seq = 6",
    "DROP INDEX covering",
    "CREATE VIEW v AS SELECT 1",
    "PRAGMA user_version = 1",
    "PRAGMA application_id = 1",
    f"{WIDE} INSERT INTO wide (c1999) VALUES (1)",
    f"{WIDE} INSERT INTO wide (c1999) VALUES (2)",
]


def checksum_of(path: Path, script: str) -> int:
    with closing(sqlite3.connect(path)) as database:
        database.executescript(f"PRAGMA synchronous = OFF; {script}; PRAGMA journal_mode = WAL")
        database.execute("SELECT 1 FROM sqlite_schema").fetchall()
        with closing(ChecksumView(path, 1 << 20)) as view:
            return view.checksum()


def view_of(node: Node) -> IChecksumView:
    view = node.machine.checksum_view()
    assert view is not None
    return view


def test_every_difference_in_the_content_changes_the_checksum(tmp_path: Path) -> None:
    found = {checksum_of(tmp_path / str(n), SCRIPT + each) for n, each in enumerate(CHANGES)}
    assert len(found) == len(CHANGES)


@pytest.mark.parametrize(
    "before",
    [
        "",
        "PRAGMA page_size = 512; PRAGMA auto_vacuum = FULL;",
        "CREATE TABLE _raft_notes (key, value); INSERT INTO _raft_notes VALUES (1, 2);",
        "CREATE TABLE gone (a INTEGER PRIMARY KEY AUTOINCREMENT); ANALYZE; DROP TABLE gone;",
    ],
)
def test_the_checksum_is_the_same_for_every_layout_and_release(tmp_path: Path, before: str) -> None:
    assert checksum_of(tmp_path / "db", before + SCRIPT) == 17378441307334755294


def test_a_view_keeps_its_moment_through_commands_a_restore_and_a_close(node: Node) -> None:
    verifyObject(IChecksummedStateMachine, node.machine)
    node.execute("CREATE TABLE t AS SELECT 1 AS a")
    first, second = view_of(node), view_of(node)
    verifyObject(IChecksumView, first)
    expected = first.checksum()
    chunks = list(node.machine.snapshot())
    node.execute("UPDATE t SET a = 2")
    changed = view_of(node)
    node.machine.begin()
    node.machine.restore(iter(chunks))
    assert node.machine.checksum_view() is None
    node.machine.commit(9, {b"other": b"notes"})
    restored = view_of(node)
    node.machine.close()
    assert node.machine.checksum_view() is None
    with ThreadPoolExecutor(1) as pool:
        found = [pool.submit(each.checksum).result() for each in (second, restored, changed)]
    assert found[0] == found[1] == expected != found[2]
    for view in (first, second, changed, restored, first):
        view.close()
    assert list(node.directory.iterdir()) == [node.machine.path]


ROWS = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 5000) SELECT n FROM c"


def test_an_interrupt_ends_the_checksum_within_a_table(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.execute(f"CREATE TABLE t AS {ROWS}")
    hashed: list[object] = []

    def encode(row: object) -> bytes:
        hashed.append(row)
        if row == (10, 10):
            view.interrupt()
        return b""

    monkeypatch.setattr("raft.sqlite.checksums._encode", encode)
    with closing(view_of(node)) as view, pytest.raises(ChecksumAbandoned):
        view.checksum()
    assert hashed[-1] == (10, 10)
    with pytest.raises(ChecksumAbandoned):
        view.checksum()


def test_a_checksum_does_not_let_the_wal_file_fill_the_disk(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raft.sqlite.machine.WAL_BYTES", 10_000)
    with closing(view_of(node)) as view:
        node.execute("CREATE TABLE t AS SELECT zeroblob(100000)")
        with pytest.raises(ChecksumAbandoned, match="-wal"):
            view.checksum()
