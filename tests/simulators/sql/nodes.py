"""A replica of the SQLite machine in real files, which can restart, be restored or get a signal."""

from __future__ import annotations

import math
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from types import FrameType
from typing import Any

from raft.codec import PLAIN
from raft.errors import StateMachineFailed
from raft.machines.sqlite import SQLiteDatabase
from raft.replica import Replica, Result
from tests.simulators.sql.model import Statement, content_of


class Signal:
    """Raises as a signal's handler would, at the start of a later call from SQLite into Python."""

    def __init__(self, calls: int) -> None:
        """Let so many calls pass."""
        self.calls = calls

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        """Follow the program, for `sys.setprofile`."""
        # The garbage collector may call other code there, and ignores its exceptions.
        caller = (
            frame.f_back.f_code if frame.f_back and "sqlite" in frame.f_code.co_filename else None
        )
        if (
            event == "call"
            and caller
            and caller.co_name == "run"
            and "sqlite" in caller.co_filename
        ):
            self.calls -= 1
            if self.calls == -1:
                raise KeyboardInterrupt


class Node:
    """A replica, and the outcomes of the entries that it has applied itself."""

    def __init__(self, directory: Path, log: list[bytes]) -> None:
        """Start in a new directory; `log` goes on growing."""
        self.directory, self.log = directory, log
        self.outcomes: dict[int, Result] = {}
        self._start()

    def _start(self) -> None:
        self.machine = SQLiteDatabase(self.directory)
        self.replica = Replica(self.machine)
        self.replica.open()

    def restart(self) -> None:
        """Go on with new connections."""
        self.replica.close()
        self._start()

    def close(self) -> None:
        """Close the files."""
        self.replica.close()

    def catch_up(self) -> None:
        """Apply the rest of the log in as few batches as possible."""
        while (start := self.replica.last_applied) < len(self.log):
            records = b"".join(self.log[start:])
            applied = self.replica.apply(records, 0, 1, len(self.log) + 1, math.inf)
            self.outcomes.update(enumerate(applied.results, applied.first_result))

    def catch_up_with(self, signal: Signal) -> None:
        """Apply the rest of the log; restart if the signal stops the node."""
        before = sys.getprofile()
        sys.setprofile(signal)
        try:
            self.catch_up()
        except StateMachineFailed:
            if signal.calls >= 0:
                raise
            self.restart()
        finally:
            sys.setprofile(before)
        self.catch_up()

    def ask(self, query: Statement) -> Result:
        """Return the outcome of a query."""
        return self.replica.query(PLAIN.encode(["query", query.sql, query.parameters]))

    def content(self) -> dict[str, Any]:
        """Return what the node's file holds."""
        with closing(sqlite3.connect(self.machine.path)) as database:
            return content_of(database)
