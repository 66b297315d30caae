"""State machines that take their time where a test says so, for nodes in processes of their own."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raft.coordination.machine import CoordinationMachine
from raft.machines.sqlite import SQLiteDatabase


def own_id() -> str:
    return Path(sys.argv[-1]).stem


def work(request: list[Any]) -> None:
    """Carry out `["slow", seconds, name, ids...]` on these nodes, or all; record it in a file."""
    _, seconds, name, *ids = request
    if not ids or own_id() in ids:
        with open(f"{own_id()}.work", "a") as file:
            print(name, file=file)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            time.sleep(0.001)


class Slow(CoordinationMachine):
    """The coordination machine, with a slow command and a slow query."""

    def apply(self, command: Any, context: Any) -> Any:
        return work(command) if command[0] == "slow" else super().apply(command, context)

    def query(self, query: Any) -> Any:
        return work(query) if query[0] == "slow" else super().query(query)


class SlowToRestore(SQLiteDatabase):
    """A database that takes as long to restore as a large one."""

    def restore(self, chunks: Iterator[bytes]) -> None:
        work(["slow", 1.5, "restore"])
        super().restore(chunks)
