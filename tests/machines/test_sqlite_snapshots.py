"""Snapshots of the SQLite machine: of one moment, whole or not at all."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from pathlib import Path

import pytest

from raft.errors import StateMachineFailed
from raft.machines.sqlite.snapshots import DatabaseCopy
from tests.machines.sqlite_node import TABLE, Node


def fill(node: Node, count: int = 300) -> None:
    node.execute(TABLE)
    for start in range(0, count, 100):
        node.command(
            *(
                ["execute", "INSERT INTO t (x) VALUES (?)", [f"{n:2000}"]]
                for n in range(start, start + 100)
            )
        )


def test_a_snapshot_is_of_one_moment_while_commands_go_on(node: Node, tmp_path: Path) -> None:
    """N2: and the restored database has nothing of what came later."""
    session = node.register()
    fill(node)
    before = node.rows("SELECT count(*), sum(length(x)) FROM t")
    meta, chunks = node.replica.snapshot()
    taken = [next(chunks)]
    node.execute("DELETE FROM t WHERE id > 10")
    node.execute("CREATE TABLE later (a)")
    node.send(session, 1, ["execute", "INSERT INTO later VALUES (1)"])
    taken += chunks
    assert not list(node.directory.glob("backup-*"))
    other = Node(tmp_path / "other")
    other.execute(TABLE)
    other.replica.restore(meta, taken)
    assert other.rows("SELECT count(*), sum(length(x)) FROM t") == before
    assert other.replica.last_applied == meta.index
    for _ in range(2):
        assert other.rows("SELECT name FROM sqlite_schema WHERE name = 'later'") == []
        other.restart()
    # The log behind the snapshot leads to the same state, sessions included.
    entries = b"".join(node.log[-3:])
    other.replica.apply(entries, deadline=float("inf"))
    assert other.replica.digest == node.replica.digest
    assert other.send(session, 1, ["execute", "DROP TABLE later"]) == {"changes": 1, "rows": []}
    assert other.rows("SELECT * FROM later") == [[1]]
    assert len(list(other.directory.glob("database-*.sqlite"))) == 1
    other.replica.close()


def test_a_snapshots_moment_is_that_of_the_call(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """N2: however late the thread that copies gets its turn."""

    class LateThread:
        def __init__(
            self, target: Callable[..., None], args: tuple[object, ...], **_: object
        ) -> None:
            self.run = lambda: target(*args)

        def start(self) -> None:
            return None

        def join(self, seconds: float | None = None) -> None:
            if seconds is not None:
                self.run()

        def is_alive(self) -> bool:
            return False

    monkeypatch.setattr("raft.machines.sqlite.snapshots.Thread", LateThread)
    fill(node, 100)
    meta, chunks = node.replica.snapshot()
    node.execute("DELETE FROM t")
    other = Node(tmp_path / "other")
    other.replica.restore(meta, list(chunks))
    assert other.rows("SELECT count(*) FROM t") == [[100]]
    other.replica.close()


@pytest.mark.parametrize("pieces", [0, 1, 3])
def test_a_snapshot_that_is_given_up_leaves_no_file(node: Node, pieces: int) -> None:
    fill(node, 100)
    _, chunks = node.replica.snapshot()
    for _ in range(pieces):
        next(chunks)
    chunks.close()  # type: ignore[attr-defined]
    del chunks
    assert not list(node.directory.glob("backup-*"))
    node.execute("DELETE FROM t")
    _, chunks = node.replica.snapshot()
    assert sum(map(len, chunks)) > 0


def test_a_backup_that_fails_says_so(tmp_path: Path) -> None:
    """sc-S13: the snapshot has failed, the node has not."""
    source = sqlite3.connect(tmp_path / "db", isolation_level=None, check_same_thread=False)
    source.execute("CREATE TABLE t (a)")
    backup = DatabaseCopy(source, tmp_path / "missing" / "backup")
    with pytest.raises(OSError, match="No such file"):
        list(backup)
    assert list(backup) == []


@pytest.mark.parametrize("content", [b"", b"no database" * 1000])
def test_what_is_no_database_is_not_restored(node: Node, content: bytes) -> None:
    fill(node, 100)
    meta, chunks = node.replica.snapshot()
    head = next(chunks)
    chunks.close()  # type: ignore[attr-defined]
    with pytest.raises(StateMachineFailed):
        node.replica.restore(meta, [head, content])
    node.restart()
    assert node.rows("SELECT count(*) FROM t") == [[100]]
