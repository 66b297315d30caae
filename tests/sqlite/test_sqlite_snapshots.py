"""Snapshots of the SQLite machine: of one moment, whole or not at all."""

from __future__ import annotations

import os
import random
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from raft.errors import StateMachineFailed
from raft.sqlite import snapshots
from tests.sqlite.sqlite_node import TABLE, Node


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
    again = other.send(session, 1, ["execute", "INSERT INTO later VALUES (1)"])
    assert again == {"changes": 1, "rows": []}
    assert other.rows("SELECT * FROM later") == [[1]]
    assert len(list(other.directory.glob("database-*.sqlite"))) == 1
    other.replica.close()


def content_of(path: Path) -> list[object]:
    with closing(sqlite3.connect(path)) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return database.execute("SELECT id, x FROM t").fetchall()


@pytest.mark.parametrize("seed", range(4))
def test_a_snapshot_has_the_pages_of_its_moment_wherever_they_are(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """N2: older views keep pages in the `-wal` file, and checkpoints go on between the chunks."""
    monkeypatch.setattr(snapshots, "CHUNK_BYTES", 1 << 16)
    monkeypatch.setattr(snapshots, "_FRAMES_AT_ONCE", 200)
    fill(node, 100)
    rng, views = random.Random(seed), []

    def change() -> None:
        node.execute("UPDATE t SET x = raft_uuid() || zeroblob(3000) WHERE raft_random() % 4 = 0")
        node.execute("DELETE FROM t WHERE raft_random() % 20 = 0")
        node.execute("INSERT INTO t (x) SELECT raft_uuid() || zeroblob(9000) FROM t LIMIT 2")
        if rng.random() < 0.5:
            node.machine._checkpoint()
        if rng.random() < 0.3:
            views.append(node.machine.read_view())
        elif views and rng.random() < 0.3:
            views.pop(0).close()

    for number in range(3):
        views.append(node.machine.read_view())
        for _ in range(rng.randrange(4)):
            change()
        wanted, copy = content_of(node.machine.path), tmp_path / f"copy{number}"
        with copy.open("wb") as file:
            chunks = node.machine.snapshot()
            change()
            for chunk in chunks:
                file.write(chunk)
                change()
        assert content_of(copy) == wanted
    for view in views:
        view.close()


def test_a_snapshot_makes_no_file(node: Node) -> None:
    fill(node)
    names = sorted(node.directory.iterdir())
    for _ in node.machine.snapshot():
        assert sorted(node.directory.iterdir()) == names


def test_a_snapshot_outlives_a_restore(node: Node, tmp_path: Path) -> None:
    fill(node)
    other = Node(tmp_path / "other")
    other.execute(TABLE)
    wanted, chunks = content_of(node.machine.path), node.machine.snapshot()
    node.machine.begin()
    node.machine.restore(other.machine.snapshot())
    node.machine.commit(9, {b"0": b""})
    other.replica.close()
    (tmp_path / "copy").write_bytes(b"".join(chunks))
    assert content_of(tmp_path / "copy") == wanted


def open_files(directory: Path) -> list[str]:
    found = (os.path.realpath(each) for each in Path("/proc/self/fd").iterdir())
    return [each for each in found if each.startswith(str(directory))]


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
@pytest.mark.parametrize("pieces", [0, 1, 3])
def test_a_snapshot_that_is_given_up_holds_nothing(node: Node, pieces: int) -> None:
    fill(node, 100)
    _, chunks = node.replica.snapshot()
    for _ in range(pieces):
        next(chunks)
    chunks.close()  # type: ignore[attr-defined]
    node.execute("DELETE FROM t")
    done, frame_count = node.machine._checkpoint()
    assert done == frame_count
    node.replica.restore(*node.replica.snapshot())
    assert not any("database-0000000001" in each for each in open_files(node.directory))
    assert sum(map(len, node.replica.snapshot()[1])) > 0
    node.replica.close()
    assert open_files(node.directory) == []


def test_a_snapshot_whose_frames_are_gone_says_so(node: Node) -> None:
    """sc-S13: the snapshot has failed, the node has not."""
    view = node.machine.read_view()
    fill(node, 100)
    chunks = node.machine.snapshot()
    os.truncate(f"{node.machine.path}-wal", 5000)
    with pytest.raises(OSError, match="was changed at byte"):
        list(chunks)
    view.close()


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
