"""The SQLite machine's files: locked, private, and whole on a full disk."""

from __future__ import annotations

import os
import resource
import sqlite3
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from raft.errors import StateMachineFailed
from raft.machines.sqlite import SQLiteDatabase
from tests.sqlite.sqlite_node import TABLE, Node

READ = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1])
connection.execute("SELECT count(*) FROM t").fetchall()
connection.close()
"""


def test_another_program_may_read_the_database_beside_the_node(tmp_path: Path) -> None:
    """sqlite.org/howtocorrupt.html, 2.2: SQLite's locks end with any descriptor of the file."""
    node = Node(tmp_path / "db")
    node.execute(TABLE)
    other = Node(tmp_path / "other")
    other.replica.restore(*node.replica.snapshot())
    for each in (node, other):
        # A connection of the application keeps its locks while the machine is started anew.
        with closing(sqlite3.connect(each.machine.path)) as beside:
            beside.execute("SELECT * FROM t").fetchall()
            assert b"".join(each.machine.snapshot())
            each.restart()
        for number in range(5):
            each.execute("INSERT INTO t (x) VALUES (?)", f"{number:500}")
            arguments = [sys.executable, "-c", READ, str(each.machine.path)]
            subprocess.run(arguments, check=True, timeout=60)
            # Who finds no locks removes it.
            assert Path(f"{each.machine.path}-wal").exists()
        assert each.rows("SELECT count(*) FROM t") == [[5]]
        each.restart()
        assert each.rows("SELECT count(*) FROM t") == [[5]]
        each.replica.close()


def test_every_file_is_private_whatever_the_umask(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        node = Node(tmp_path / "db")
        node.execute(TABLE)
        meta, chunks = node.replica.snapshot()
        taken = [next(chunks), next(chunks)]
        modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in node.directory.iterdir()}
        assert any(name.endswith("-wal") for name in modes)
        assert set(modes.values()) == {0o600}
        node.replica.restore(meta, [*taken, *chunks])
        assert {stat.S_IMODE(path.stat().st_mode) for path in node.directory.iterdir()} == {0o600}
        node.replica.close()
    finally:
        os.umask(before)


SHOP = "CREATE TABLE item (name); INSERT INTO item VALUES ('pen');"


def make_database(path: Path, script: str = SHOP) -> bytes:
    with closing(sqlite3.connect(path)) as database:
        database.executescript(script)
    return path.read_bytes()


def test_files_of_others_outlive_a_start_and_a_restore(node: Node) -> None:
    node.execute(TABLE)
    names = (
        "shop.db backup-monday.tmp database-old.sqlite database-7.sqlite "
        "database-0000000001.sqlite.bak database-0000000001.sqlite-copy database-0000000000.sqlite"
    )
    others = {name: make_database(node.directory / name) for name in names.split()}
    (node.directory / "lost+found").mkdir()
    node.restart()
    # The name that the restored database would get.
    taken = "database-0000000002.sqlite"
    others[taken] = make_database(node.directory / taken)
    meta, chunks = node.replica.snapshot()
    node.replica.restore(meta, list(chunks))
    node.restart()
    assert node.rows() == []
    assert {name: (node.directory / name).read_bytes() for name in others} == others
    assert not (node.directory / "database-0000000001.sqlite").exists()


@pytest.mark.parametrize(
    "script", [SHOP, "CREATE VIEW one AS SELECT 1", f"{SHOP} CREATE TABLE _raft_notes (a, b)", ""]
)
def test_a_foreign_database_is_refused_and_nothing_changes(node: Node, script: str) -> None:
    node.execute(TABLE)
    node.replica.close()
    foreign = node.directory / "database-0000000002.sqlite"
    if script:
        make_database(foreign, script)
    else:
        foreign.write_text("This is no database at all.")
    before = {path: path.read_bytes() for path in node.directory.iterdir()}
    with pytest.raises(StateMachineFailed, match=rf"{foreign.name} is not.*raft sql load"):
        SQLiteDatabase(node.directory).open()
    assert {path: path.read_bytes() for path in node.directory.iterdir()} == before
    foreign.unlink()
    node.start()
    assert node.rows() == []


@contextmanager
def no_file_may_grow_above(size_bytes: int) -> Iterator[None]:
    """Let writes fail as on a full disk, for this process alone."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def test_a_restore_that_finds_no_room_leaves_the_old_database(tmp_path: Path) -> None:
    """N6: a new one whose `-wal` could not be written into it would never open again."""
    source = Node(tmp_path / "source")
    source.execute(TABLE)
    source.execute("INSERT INTO t (x) VALUES (zeroblob(400000))")
    content = list(source.machine.snapshot())
    source.replica.close()
    machine = SQLiteDatabase(tmp_path / "db")
    machine.open()
    machine.begin()
    machine.commit(3, {b"applied": b"3"})
    machine.begin()
    machine.restore(iter(content))
    notes = {b"session%d" % number: bytes(3000) for number in range(40)}
    with no_file_may_grow_above(sum(map(len, content))), pytest.raises(Exception, match="I/O"):
        machine.commit(5, {b"applied": b"5", **notes})
    machine.close()
    assert machine.open() == [(b"applied", b"3")]
    machine.close()


TEMPORARY = """
import os, sys
from raft.machines.sqlite import SQLiteDatabase

class Watch:
    index, found, calls = 1, set(), 0

    @property
    def time(self):
        self.calls += 1
        if self.calls % 1000 == 0:
            for name in os.listdir("/proc/self/fd"):
                path = os.path.realpath(f"/proc/self/fd/{name}")
                if "etilqs" in path:
                    self.found.add(os.path.dirname(path))
        return 1.0

machine = SQLiteDatabase(sys.argv[1])
machine.open()
machine.begin()
count = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 20000)"
insert = f"INSERT INTO t {count} SELECT n FROM c"
for sql in ("CREATE TABLE t (a)", insert, "UPDATE t SET a = raft_time() || a"):
    machine.apply(["execute", sql], Watch())
print(*Watch.found)
"""


@pytest.mark.slow
@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="lists the files that are open")
def test_temporary_files_are_in_the_machines_directory(tmp_path: Path) -> None:
    """sqlite.org/tempfiles.html: /tmp may be full, or read-only in a container."""
    arguments = [sys.executable, "-c", TEMPORARY, str(tmp_path / "db")]
    ended = subprocess.run(arguments, capture_output=True, text=True, check=True, timeout=60)
    # None where SQLite was built to keep them in memory.
    assert set(ended.stdout.split()) <= {str(tmp_path / "db")}
