"""A process may end at any moment: the SQLite machine goes on where its last batch ended."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from raft.codec import PLAIN
from raft.formats.records import Kind, encode_commands, session_payloads
from raft.interfaces import Value
from raft.machines.sqlite import SQLiteDatabase
from tests.sqlite.sqlite_node import TABLE, TIME_US, Node


class Recorder:
    """Copies the directory at every step that the machine takes by itself."""

    def __init__(self, node: Node, copies: Path) -> None:
        self.node = node
        self.copies = copies
        copies.mkdir()
        self.taken: list[Path] = []
        own = node.machine._own
        execute = node.machine._execute

        def copying_own(sql, *given):
            self.copy()
            return own(sql, *given)  # type: ignore[arg-type]

        def copying_execute(*arguments: object) -> Value:
            self.copy()
            return execute(*arguments)  # type: ignore[arg-type]

        node.machine._own = copying_own  # type: ignore[method-assign]
        node.machine._execute = copying_execute  # type: ignore[method-assign]

    def copy(self) -> None:
        self.taken.append(self.copies / str(len(self.taken)))
        # Another process: closing the database's files in this one would drop SQLite's locks.
        subprocess.run(["cp", "-r", self.node.directory, self.taken[-1]], check=True)


def test_after_an_end_between_any_two_steps_the_log_is_applied_once(
    node: Node, tmp_path: Path
) -> None:
    """S5, sc-F26: what was not committed is applied again, and what was is not."""
    session = node.register()
    node.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
    begun = node.replica.last_applied
    recorder = Recorder(node, tmp_path / "copies")
    for number in range(4):
        insert = ["execute", "INSERT INTO t (x) VALUES (?)", [number]]
        payloads = session_payloads(
            session, 2 * number, max(0, 2 * number - 3), [PLAIN.encode(insert)] * 2
        )
        start = node.replica.last_applied + 1
        # Each batch holds its commands twice.
        records = encode_commands(start, 1, TIME_US, payloads * 2, Kind.SESSION_COMMAND)
        node.apply(records, 4)
    wanted, digest = node.rows(), node.replica.digest
    assert wanted == [[number + 1, number // 2] for number in range(8)]
    log = b"".join(node.log[-4:])
    reached = set()
    assert len(recorder.taken) > 30
    for copy in recorder.taken:
        other = Node(copy)
        reached.add(other.replica.last_applied)
        offset = 0
        for _ in range(other.replica.last_applied - begun):
            offset += 33 + int.from_bytes(log[offset + 4 : offset + 8], "little")
        other.replica.apply(log, offset, deadline=float("inf"))
        assert other.rows() == wanted
        assert other.replica.digest == digest
        other.replica.close()
    assert reached == {begun + 4 * number for number in range(4)}


KILLED = """
import os, sys
from pathlib import Path
from raft.sqlite import machine as sqlite_machine
steps, target, source, kept = int(sys.argv[1]), Path(sys.argv[2]), sys.argv[3], 0
def stepping(call):
    def stepped(*arguments, **named):
        global kept
        kept += 1
        if kept == steps:
            os._exit(9)
        return call(*arguments, **named)
    return stepped
machine = sqlite_machine.SQLiteDatabase(target)
machine.open()
for name in ("_sync", "_connection"):
    setattr(sqlite_machine, name, stepping(getattr(sqlite_machine, name)))
Path.rename, Path.unlink = stepping(Path.rename), stepping(Path.unlink)
machine.begin()
machine.restore(iter([Path(source).read_bytes()]))
machine.commit(9, {b"0": b"new"})
"""


@pytest.mark.slow
def test_after_an_end_while_it_is_restored_it_is_the_old_one_or_the_new_one(
    tmp_path: Path,
) -> None:
    """S5, N6: never a mixture, and never nothing."""
    new = Node(tmp_path / "new")
    new.execute("CREATE TABLE new (a)")
    _, chunks = new.replica.snapshot()
    next(chunks)
    source = tmp_path / "source"
    source.write_bytes(b"".join(chunks))
    new.replica.close()
    found = []
    for steps in range(1, 20):
        target = tmp_path / str(steps)
        old = Node(target)
        old.execute("CREATE TABLE old (a)")
        old.replica.close()
        arguments = [sys.executable, "-c", KILLED, str(steps), str(target), str(source)]
        ended = subprocess.run(arguments, env=os.environ, check=False, timeout=60)
        machine = SQLiteDatabase(target)
        notes = dict(machine.open())
        is_new = notes == {b"0": b"new"}
        tables = machine.query(
            ["query", "SELECT name FROM sqlite_schema WHERE name != '_raft_notes'"]
        )
        assert tables["rows"] == [["new" if is_new else "old"]]  # type: ignore[index,call-overload]
        assert len(list(target.glob("database-*.sqlite"))) == 1
        machine.close()
        found.append(is_new)
        if ended.returncode == 0:
            break
        assert ended.returncode == 9
    assert found == sorted(found)
    assert found[0] is False
    assert found[-1] is True
    assert len(found) > 5


def test_servers_that_are_fed_in_other_slices_have_the_same_rows(tmp_path: Path) -> None:
    """I7: whatever restarts and snapshots come between."""
    dice = random.Random(5)
    one = Node(tmp_path / "one")
    one.execute(TABLE)
    for _ in range(60):
        number = dice.randrange(12)
        one.command(
            dice.choice(
                [
                    ["execute", "INSERT INTO t (x) VALUES (?)", [number]],
                    ["execute", "DELETE FROM t WHERE x = ?", [number]],
                    [
                        "execute",
                        "UPDATE OR IGNORE t SET x = raft_random() % 20 WHERE id < ?",
                        [number],
                    ],
                    [
                        "many",
                        [
                            ["INSERT INTO t VALUES (?, 99)", [number]],
                            ["DELETE FROM t WHERE id = 3"],
                        ],
                    ],
                    ["execute", "nonsense"],
                ]
            )
        )
    two = Node(tmp_path / "two")
    log = b"".join(one.log)
    while two.replica.last_applied < one.replica.last_applied:
        offset = 0
        for _ in range(two.replica.last_applied):
            offset += 33 + int.from_bytes(log[offset + 4 : offset + 8], "little")
        two.replica.apply(log, offset, deadline=-1.0)
        if dice.random() < 0.2:
            two.restart()
    assert two.rows() == one.rows()
    assert two.replica.digest == one.replica.digest
    one.replica.close()
    two.replica.close()
