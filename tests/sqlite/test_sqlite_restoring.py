"""The SQLite machine takes a backup or a snapshot in steps, and whole or not at all."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from raft.formats.backup_file import BackupMeta, encode_meta
from raft.formats.records import Kind, encode
from raft.machines.sqlite import SQLiteDatabase
from raft.replica import Replica
from raft.replica.restoration import CHUNK_BYTES, End, Piece, encode_step
from tests.sqlite.sqlite_node import TABLE, TIME_US, Node

ID = b"sixteen bytes id"
COUNT = "SELECT count(*) FROM t"
ROWS = 8


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Node]:
    """A node with a database of several chunks, which is far ahead of any other."""
    made = Node(tmp_path / "source")
    made.execute(TABLE)
    for number in range(ROWS):
        made.execute("INSERT INTO t (x) VALUES (?)", f"{number:100000}")
    made.command(*[["execute", "SELECT 1"]] * 50)
    yield made
    made.replica.close()


def send_backup(source: Node, node: Node) -> bytes:
    """Give `node` an empty table and all pieces of a backup; return the entry that ends it."""
    taken, chunks = source.replica.snapshot()
    meta = encode_meta(BackupMeta("other", taken.index, 1, TIME_US, "sqlite", 1))
    content = b"".join(chunks)
    node.execute(TABLE)
    for offset in range(0, len(content), CHUNK_BYTES):
        chunk = encode_step(Piece(ID, offset, content[offset : offset + CHUNK_BYTES]))
        node.apply(encode(len(node.log) + 1, 1, TIME_US, Kind.RESTORE, chunk), 1)
    end = encode_step(End(ID, len(content), hashlib.sha256(meta + content).digest(), meta))
    return encode(len(node.log) + 1, 1, TIME_US, Kind.RESTORE, end)


def pauses(node: Node, end: bytes) -> Iterator[bool]:
    """Apply `end` in the shortest steps; yield at each pause whether the machine is restoring."""
    node.replica.restorations.read = lambda start, *_: (start + 1, node.log[start - 1])
    while node.replica.apply(end, deadline=0, may_pause=True).last_applied <= len(node.log):
        yield node.replica.is_restoring


def test_a_backup_is_verified_and_written_in_steps(source: Node, node: Node) -> None:
    states = []
    for is_restoring in pauses(node, send_backup(source, node)):
        states.append(is_restoring)
        if not is_restoring:
            assert node.rows(COUNT) == [[0]]
    assert min(states.count(False), states.count(True)) >= 4
    node.execute("INSERT INTO t (x) VALUES (1)")
    node.restart()
    assert node.rows(COUNT) == [[ROWS + 1]]


def test_a_node_that_stops_within_a_backup_takes_it_again(source: Node, node: Node) -> None:
    end = send_backup(source, node)
    assert any(pauses(node, end))
    node.restart()
    assert (node.rows(COUNT), node.replica.last_applied) == ([[0]], len(node.log))
    assert not list(node.directory.glob("*.tmp"))
    list(pauses(node, end))
    assert node.rows(COUNT) == [[ROWS]]


def test_a_snapshot_takes_the_place_of_a_restore_in_progress(source: Node, node: Node) -> None:
    assert any(pauses(node, send_backup(source, node)))
    dropped = node.replica.restoring(*source.replica.snapshot())
    next(dropped)
    source.execute("DELETE FROM t WHERE id = 1")
    assert len(list(node.replica.restoring(*source.replica.snapshot()))) >= 4
    del dropped
    assert not node.replica.is_restoring
    node.restart()
    assert (node.rows(COUNT), node.replica.digest) == ([[ROWS - 1]], source.replica.digest)


def test_the_restore_of_a_subclass_is_called(source: Node, tmp_path: Path) -> None:
    class Counting(SQLiteDatabase):
        restores = 0

        def restore(self, chunks: Iterator[bytes]) -> None:
            super().restore(chunks)
            self.restores += 1

    machine = Counting(tmp_path / "subclass")
    replica = Replica(machine)
    replica.open()
    replica.restore(*source.replica.snapshot())
    assert machine.restores == 1
    assert machine.query(["query", COUNT])["rows"] == [[ROWS]]
    replica.close()
