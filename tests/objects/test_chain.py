"""When an entry of outcomes takes effect, for the cases that a correct leader seldom causes."""

import pytest

from raft.errors import InvariantViolated
from raft.formats import records
from raft.formats.records import Kind
from raft.objects import Durable
from raft.replica import Replica, chain, schemas
from raft.replica.chain import IN_EFFECT, STALE, OutcomeEntry, SessionResults

WRITE = [("rows", b"key", b"\x01")]


class Empty(Durable):
    pass


class Log:
    def __init__(self):
        self.replica = Replica(Empty())
        self.apply(Kind.SCHEMA, schemas.switch_payload(self.replica.machine))
        self.session = self.replica.sessions.register(1, bytes(8), 0, None)

    def apply(self, kind, payload):
        index = self.replica.last_applied + 1
        record = records.encode(index, 1, 0, kind, payload)
        return self.replica.apply(record, 0, index, index + 1).results[0]

    def outcome(self, **fields):
        entry = OutcomeEntry(self.replica.last_applied + 1, self.replica.chain.basis, **fields)
        return self.apply(Kind.OUTCOME, chain.encode(entry))

    def calls(self, first, count=1, low_mark=0):
        return SessionResults(self.session.id, first, low_mark, [b"\xc0"] * count)

    @property
    def rows(self):
        return self.replica.machine.store["rows"].count


def test_numbers_that_are_not_new_make_the_whole_entry_stale():
    """C2."""
    log = Log()
    assert log.outcome(calls=[log.calls(5, 2)]) is IN_EFFECT
    for calls in (
        [log.calls(6)],
        [log.calls(4)],
        [log.calls(7, 2), log.calls(8)],
        [log.calls(7, low_mark=8)],
        [log.calls(7), SessionResults(bytes(16), 1, 0, [b"\xc0"])],
    ):
        assert log.outcome(writes=WRITE, calls=calls) is STALE
    assert (log.rows, sorted(log.session.results)) == (0, [5, 6])


def test_a_result_may_be_a_written_row_or_an_error():
    log = Log()
    log.outcome(writes=WRITE, calls=[SessionResults(log.session.id, 1, 0, [0, ("CODE", b"\x80")])])
    assert log.session.results == {1: ("", b"\x01"), 2: ("CODE", b"\x80")}


def test_parts_that_a_leader_has_abandoned_never_take_effect():
    """C4."""
    log = Log()
    log.outcome(writes=WRITE, is_part=True)
    assert log.outcome() is IN_EFFECT
    assert (log.rows, log.replica.chain.staged) == (0, [])


def test_a_switch_without_its_migration_has_no_effect():
    """C6."""
    log, second = Log(), b'{"format":3,"version":0}'
    switch = schemas.switch_payload(log.replica.machine, second)
    log.outcome(writes=WRITE, is_part=True, schema=second)
    log.outcome()
    log.apply(Kind.SCHEMA, switch)
    assert log.replica.machine.active_schema != second
    log.outcome(writes=WRITE, is_part=True, schema=second)
    log.apply(Kind.SCHEMA, switch)
    assert (log.replica.machine.active_schema, log.rows) == (second, 1)


def test_an_entry_that_cannot_be_read_stops_the_node_and_can_be_skipped():
    with pytest.raises(InvariantViolated, match="raft skip 2"):
        Log().apply(Kind.OUTCOME, b"\xc1")
    log = Log()
    log.replica.skips.expect(2)
    log.apply(Kind.OUTCOME, b"\xc1")
    assert log.outcome(writes=WRITE) is IN_EFFECT
    assert not log.replica.skips.withheld
