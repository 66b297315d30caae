"""A batch that has met a full disk is undone, and then gives what it gives on other nodes."""

from __future__ import annotations

import errno
import sqlite3
import tempfile
from collections import deque

import pytest

from raft.codec import PLAIN
from raft.errors import StateMachineFailed, StorageFull
from raft.formats.records import Kind, encode, encode_commands, encode_skip, session_payloads
from raft.machines.sqlite import SQLiteDatabase
from raft.replica import Replica
from raft.replica.storage_faults import is_out_of_space
from raft.sqlite.statements import local_failure
from tests.sqlite.sqlite_node import TABLE, TIME_US, Node
from tests.sqlite.sqlite_versions import switch

SMALL = ["execute", "INSERT INTO t (x) VALUES (raft_random())"]
LARGE = ["execute", "INSERT INTO t (x) VALUES (?)", [bytes(200_000)]]


def commands(start, *given):
    return encode_commands(start, 1, TIME_US, [PLAIN.encode(each) for each in given])


def fail_on_a_full_disk(node, records):
    """Apply `records` to a database that cannot grow, and then let it grow again."""
    node.machine._own("PRAGMA max_page_count = 20")
    with pytest.raises(StateMachineFailed, match="SQLITE_FULL") as failure:
        node.replica.apply(records, deadline=float("inf"))
    assert is_out_of_space(failure.value, str(node.directory))
    node.machine._own("PRAGMA max_page_count = 100000")


@pytest.fixture
def nodes(tmp_path):
    made = [Node(tmp_path / name) for name in ("full", "other")]
    for each in made:
        switch(each, 6)
        each.execute(TABLE)
    yield made
    for each in made:
        each.replica.close()


def assert_equal_after_a_repeat(nodes, records, count):
    full, other = nodes
    fail_on_a_full_disk(full, records)
    assert full.replica.rewind()
    assert list(map(repr, full.apply(records, count))) == list(
        map(repr, other.apply(records, count))
    )
    for _ in range(2):
        assert (full.rows(), full.replica.digest) == (other.rows(), other.replica.digest)
        full.restart()


@pytest.mark.parametrize("batch", [[LARGE], [SMALL, LARGE, SMALL]])
def test_the_repeated_batch_has_the_rows_and_random_values_of_other_nodes(nodes, batch):
    assert_equal_after_a_repeat(nodes, commands(3, *batch), len(batch))


def test_a_session_forgets_the_results_of_the_undone_batch(nodes):
    (session,) = {each.register() for each in nodes}
    payloads = session_payloads(session, 1, 0, [PLAIN.encode(SMALL), PLAIN.encode(LARGE)])
    records = [encode(4 + at, 1, TIME_US, Kind.SESSION_COMMAND, payloads[at]) for at in (0, 1)]
    assert_equal_after_a_repeat(nodes, b"".join(records), 2)
    assert len(nodes[0].rows()) == 2


def test_skipped_entries_stay_skipped_before_and_within_the_batch(nodes):
    for each in nodes:
        each.replica.skips.expect(3)
        each.command(SMALL)
        each.replica.skips.expect(4)
    skip = encode(6, 1, TIME_US, Kind.SKIP, encode_skip(4))
    assert_equal_after_a_repeat(nodes, commands(4, SMALL, LARGE) + skip, 3)
    assert (nodes[0].replica.skips.done, len(nodes[0].rows())) == ({3, 4}, 1)


def test_observers_hear_nothing_of_the_undone_batch(nodes):
    node, records = nodes[0], commands(4, SMALL, LARGE)
    node.replica.executed = deque()
    node.command(SMALL)
    fail_on_a_full_disk(node, records)
    assert node.replica.rewind()
    assert [first for first, _, _ in node.replica.executed] == [3]


def test_a_subclass_whose_apply_may_have_changed_attributes_is_not_rewound(tmp_path):
    class Counting(SQLiteDatabase):
        def apply(self, command, context):
            return super().apply(command, context)

    node = Node(tmp_path)
    node.execute(TABLE)
    node.replica.close()
    node.machine = Counting(tmp_path)
    node.replica = Replica(node.machine)
    node.replica.open()
    fail_on_a_full_disk(node, commands(2, LARGE))
    assert not node.replica.rewind()
    node.replica.close()


@pytest.mark.parametrize("step", ["_whole_connection", "_stored_notes", "_connection"])
def test_a_restore_that_has_met_a_full_disk_can_be_repeated(nodes, monkeypatch, step):
    """The disk fills before the new file's commit, within it, or after its rename."""
    full, other = nodes
    session = other.register()
    other.send(session, 1, SMALL)
    meta, chunks = other.replica.snapshot()
    chunks, error = list(chunks), sqlite3.OperationalError("database or disk is full")
    error.sqlite_errorcode = sqlite3.SQLITE_FULL

    def fail(_):
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(f"raft.sqlite.machine.{step}", fail)
        with pytest.raises(StateMachineFailed) as failure:
            full.replica.restore(meta, chunks)
    assert is_out_of_space(failure.value, str(full.directory))
    full.replica.restore(meta, chunks)
    assert len([*full.directory.glob("*.sqlite")]) == 1
    full.restart()
    assert full.send(session, 1, SMALL) == other.send(session, 1, SMALL)
    assert (full.rows(), full.replica.digest) == (other.rows(), other.replica.digest)


@pytest.mark.parametrize(("number", "expected"), [(errno.EDQUOT, True), (errno.EIO, False)])
def test_an_exceeded_quota_is_told_from_a_failing_disk(tmp_path, monkeypatch, number, expected):
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_WRITE
    assert not is_out_of_space(error, str(tmp_path))

    def refuse(**_):
        raise OSError(number, "no")

    monkeypatch.setattr(tempfile, "TemporaryFile", refuse)
    assert is_out_of_space(error, str(tmp_path)) == expected


def test_a_checkpoint_without_space_fails_a_snapshot_but_no_query(nodes, monkeypatch):
    machine, error = nodes[0].machine, sqlite3.OperationalError("database or disk is full")
    error.sqlite_errorcode = sqlite3.SQLITE_FULL

    def fail(_):
        raise local_failure(error, nodes[0].directory) from error

    with monkeypatch.context() as patch:
        patch.setattr(machine, "_own", fail)
        patch.setattr("raft.sqlite.machine.WAL_BYTES", 0)
        with pytest.raises(StorageFull, match=r"free some space on that disk\.?$"):
            list(machine.snapshot())
        machine.read_view().close()
