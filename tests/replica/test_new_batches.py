"""A machine on a disk can ask for a command to be the first one of a batch."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path

import pytest

from raft.codec import PLAIN
from raft.errors import StateMachineFailed
from raft.formats.records import (
    Kind,
    encode,
    encode_commands,
    encode_registration,
    encode_version,
    session_id,
    session_payloads,
)
from raft.interfaces import Context, Value
from raft.machines.sqlite import SQLiteDatabase
from raft.replica import Replica
from raft.replica.on_disk import NeedsNewBatch
from tests.sqlite.sqlite_node import outcome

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


OFF = ["PRAGMA foreign_keys = OFF", "CREATE TABLE fresh (a)", "DROP TABLE fresh"]
MIGRATION: Value = ["many", [[each] for each in OFF]]


class Audited(SQLiteDatabase):
    """Writes a row before and after a command; makes the migration itself for two commands."""

    calls = 0

    def audit(self, context: Context) -> None:
        super().apply(["execute", "CREATE TABLE IF NOT EXISTS audit (entry)"], context)
        super().apply(["execute", "INSERT INTO audit VALUES (raft_index())"], context)

    def apply(self, command: Value, context: Context) -> Value:
        drawn = context.random.random()
        if command != "migrate first":
            self.calls += 1
            self.audit(context)
        try:
            super().apply(MIGRATION if isinstance(command, str) else command, context)
        except Exception as error:
            return str(error)
        finally:
            self.audit(context)
        return [self.calls, drawn]


def test_a_subclass_applies_each_entry_once_and_whole_in_any_batch(tmp_path: Path) -> None:
    plain: Value = ["execute", "SELECT 1"]
    commands = [plain, MIGRATION, MIGRATION, plain, "migrate first", "migrate second", plain]
    log = [encode(1, 1, 0, Kind.VERSION, encode_version(4))]
    log += [encode(n, 1, 0, Kind.COMMAND, PLAIN.encode(it)) for n, it in enumerate(commands, 2)]
    found = []
    for name, batches in (("apart", log), ("together", [b"".join(log)])):
        with closing(Replica(Audited(tmp_path / name))) as replica:
            replica.open()
            results = []
            for records in batches:
                offset = 0
                for _ in log:
                    applied = replica.apply(records, offset, 2, 99, float("inf"))
                    offset = applied.offset
                    results += [outcome(*each) for each in applied.results]
            audit = replica.machine.query(["query", "SELECT count(*) FROM audit GROUP BY entry"])
            found.append((results, audit, replica.digest))
    assert found[0] == found[1]
    assert [isinstance(each, list) for each in results] == [*[True] * 5, False, True]
    assert "run the migration first" in str(results[5])
    assert audit == {"columns": ["count(*)"], "rows": [[2]] * 4 + [[1], [2], [2]]}


def test_a_subclass_that_catches_the_request_for_a_batch_commits_nothing(tmp_path: Path) -> None:
    class Catching(SQLiteDatabase):
        def apply(self, command: Value, context: Context) -> Value:
            with suppress(BaseException):
                super().apply(MIGRATION if command == "migrate" else command, context)
            return None

    log = encode(1, 1, 0, Kind.VERSION, encode_version(4))
    log += encode_commands(
        2, 1, 0, [PLAIN.encode(["execute", "SELECT 1"]), PLAIN.encode("migrate")]
    )
    with closing(Replica(Catching(tmp_path))) as replica:
        replica.open()
        with pytest.raises(StateMachineFailed, match="at entry 3, Catching"):
            replica.apply(log, deadline=float("inf"))
