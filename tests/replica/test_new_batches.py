"""A machine on a disk can ask for a command to be the first one of a batch."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from raft.codec import PLAIN
from raft.formats.records import Kind, encode, encode_registration, session_id, session_payloads
from raft.interfaces import Context, Value
from raft.machines.sqlite import SQLiteDatabase
from raft.replica import Replica
from raft.replica.durable import NeedsNewBatch

DAY_US = 86_400_000_000


class Asking(SQLiteDatabase):
    """Answers each command with its index, and wants "first" to begin a batch."""

    def begin(self) -> None:
        super().begin()
        self.batch: list[Value] = []

    def apply(self, command: Value, context: Context) -> Value:
        if command == "first" and self.batch:
            raise NeedsNewBatch
        self.batch.append(command)
        return context.index


def log_of(kind: Kind) -> list[bytes]:
    """Return a log in which both sessions expire at the last command."""
    payloads = [PLAIN.encode(each) for each in ("a", "first", "first", "b", "first", "c", "first")]
    if kind == Kind.SESSION_COMMAND:
        payloads = list(session_payloads(session_id(1, b"one name"), 1, 0, payloads))
    entries = [(Kind.REGISTER, encode_registration(b"one name"))] * 2
    entries += [(kind, each) for each in payloads]
    return [encode(n, 1, DAY_US * (n == 9), *entry) for n, entry in enumerate(entries, 1)]


@pytest.mark.parametrize("kind", [Kind.COMMAND, Kind.SESSION_COMMAND])
def test_results_and_digests_are_those_of_single_commands(tmp_path: Path, kind: Kind) -> None:
    log = log_of(kind)
    with (
        closing(Replica(Asking(tmp_path / "apart"))) as apart,
        closing(Replica(Asking(tmp_path / "together"))) as together,
    ):
        apart.open()
        together.open()
        expected, digests = [], {}
        for index, record in enumerate(log, 1):
            expected += apart.apply(record, 0, 1, 99).results
            digests[index] = apart.digest
        records, offset, results, ends = b"".join(log), 0, [], []
        while offset < len(records):
            applied = together.apply(records, offset, 1, 99, float("inf"))
            offset = applied.offset
            results += applied.results
            ends.append(applied.last_applied)
            assert together.digest == digests[applied.last_applied]
    assert results == expected
    assert ends == [3, 4, 6, 8, 9]
