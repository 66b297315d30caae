"""An exception from a signal's handler never becomes the result of a command."""

from __future__ import annotations

import signal
import sqlite3
import sys
from contextlib import closing
from itertools import count
from pathlib import Path
from types import FrameType

import pytest

from raft.errors import StateMachineFailed
from raft.sqlite.statements import run
from tests.sqlite.sqlite_node import Node
from tests.sqlite.sqlite_versions import switch

NUMBERS = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT {})"


@pytest.mark.parametrize("version", [1, 3, 4])
@pytest.mark.parametrize("error", [KeyboardInterrupt, ValueError])
def test_an_exception_at_the_start_of_any_callback_stops_the_node(
    tmp_path: Path, version: int, error: type[BaseException]
) -> None:
    node = Node(tmp_path)
    switch(node, version)
    node.execute("CREATE TABLE t (a)")
    sql = f"INSERT INTO t {NUMBERS.format(2000)} SELECT date(count(*)) || raft_index() FROM c"
    left, interrupted = 0, set()

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        nonlocal left
        is_callback = frame.f_code.co_filename.endswith("callbacks.py")
        if event == "call" and is_callback and frame.f_back and frame.f_back.f_code is run.__code__:
            left -= 1
            if not left:
                interrupted.add(frame.f_code.co_name)
                raise error

    for calls in count(1):
        left = calls
        sys.setprofile(interrupt)
        try:
            result = node.execute(sql)
        except StateMachineFailed:
            node.replica.close()
            node.start()
            continue
        finally:
            sys.setprofile(None)
        break
    assert (result, left) == ({"changes": 1, "rows": []}, 1)
    assert interrupted == {"_call", "answers"}
    assert node.rows("SELECT count(*) FROM t") == [[1]]
    node.replica.close()


def test_a_real_signal_during_a_long_statement_keeps_its_exception(node: Node) -> None:
    switch(node, 4)
    before = signal.signal(signal.SIGVTALRM, lambda *_: sys.exit(3))
    try:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0.05)
        with pytest.raises(StateMachineFailed) as failed:
            node.execute(f"{NUMBERS.format(-1)} SELECT count(*) FROM c")
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, before)
    assert isinstance(failed.value.__cause__, SystemExit)


def test_a_command_that_stops_the_node_is_named_by_its_entry(node: Node) -> None:
    node.execute("CREATE TABLE damaged AS SELECT 1 AS a, 2 AS b")
    node.execute("CREATE INDEX i ON damaged (a)")
    with closing(sqlite3.connect(node.machine.path)) as database:
        database.executescript(
            "PRAGMA writable_schema = ON;"
            "UPDATE sqlite_schema SET sql = 'CREATE INDEX i ON damaged (b)' WHERE name = 'i'"
        )
    node.restart()
    index = node.replica.last_applied + 2
    with pytest.raises(StateMachineFailed, match=f"at entry {index}, .*CORRUPT.*skip {index}"):
        node.command(["execute", "SELECT 1"], ["execute", "UPDATE damaged SET b = 3"])
