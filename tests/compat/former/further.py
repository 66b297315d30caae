"""Further tests for txraft 0.10.0, whose traces reach what those of its own tests do not."""

from contextlib import suppress

import pytest

from raft.codec import PLAIN
from raft.formats import records
from raft.formats.records import Kind
from raft.interfaces import IStateMachine
from raft.replica import Replica
from raft.replica.schemas import switch_payload
from raft.replica.snapshot_format import Header, wrap
from tests.objects import loading
from tests.objects.shop import Direct

APP = """
import datetime as dt, decimal
from contextlib import suppress

@frozen
class Row:
    count: int = 0

@define(slots={slots})
class App({base}{keywords}):
    old: int = 7
    olds: Table[int, int] = Factory(Table)
    rows: Table[tuple[str, int], Row] = Factory(lambda: Table({{("a", 1): Row(1)}}))
    note: str = ""

    @command
    def run(self, code: str) -> None:
        exec(code)
"""
MIGRATION = "\n    @migration(2)\n    def move(self) -> None:\n        {}\n"
VERSION_2 = ', version=2, retired=["old", "olds"]'


def app(base="Coordinated", keywords="", slots=True, more=""):
    return loading.load(APP.format(base=base, keywords=keywords, slots=slots) + more).App()


def run(node, *lines):
    for code in lines:
        with suppress(Exception):
            node.write(["run", {"code": code}])


def apply(replica, kind, payload):
    replica.apply(records.encode(replica.last_applied + 1, 1, 0, kind, payload))


@pytest.mark.parametrize("slots", [True, False])
def test_uses_of_a_retired_field(slots):
    node = Direct(app(keywords=VERSION_2, slots=slots, more=MIGRATION.format("pass")))
    run(node, "self.note = str(self.old)", "self.old = 1", "del self.old", "self.olds[1] = 1")
    run(node, "self.note = str(getattr(self, 'old'))", "self.note = repr(self)[:9]")
    run(node, "with suppress(Exception): self.old = 2")


@pytest.mark.parametrize(
    "body",
    [
        "self.run('pass')",
        "self.enqueue('mail', 1)",
        "self.olds[1] = 1",
        "return 1",
        "with suppress(Exception): self.run('pass')",
    ],
)
def test_a_migration_that_fails(body):
    later = app(keywords=VERSION_2, more=MIGRATION.format(body))
    node = Direct(later, IStateMachine(app()).schema)
    with suppress(Exception):
        node.machine.switch_schema(node.machine.schema)
    run(node, "self.olds[2] = self.old")


def test_values_of_jobs():
    values = """enum.Enum('E','a').a {1} Row() dt.time(1) 2**70 chr(0xD800) {(1,2):3} object()
    {'a':1,enum.Enum('E',{'b':'a'}).b:2} bytearray(2) decimal.Decimal('1.50') float('nan')"""
    run(Direct(app()), *(f"self.enqueue('mail', {each})" for each in values.split()))


def test_keys_of_other_types():
    run(Direct(app()), "self.rows[1] = Row()", "self.note = str([1 in self.rows, *self.rows])")


def test_timers_and_jobs_before_they_are_in_force():
    node = Direct(app(), IStateMachine(app("Replicated")).schema)
    run(node, "self.enqueue('mail', 1)", "self.start_timer('a', 1, self.run, 'pass')")
    run(node, "self.note = str(self.cancel_timer('a'))")


def test_commands_behind_a_snapshot_of_0_1_that_has_no_schema():
    replica = Replica(app("Replicated"))
    apply(replica, Kind.NO_OP, bytes(16))
    replica.restore(replica.snapshot()[0], wrap(Header(0, 0), [*replica.machine.snapshot()]))
    for code in "self.note = type(self).run(self, 'pass') or 'a'", "self.old = 1":
        apply(replica, Kind.COMMAND, PLAIN.encode(["run", {"code": code}]))


@pytest.mark.parametrize("format", [1, 2])
def test_a_dropped_result_and_skipped_commands(format):
    replica = Replica(app("Replicated" if format == 1 else "Coordinated"))
    apply(replica, Kind.NO_OP, bytes(16))
    limits = records.SessionLimits(results=1)
    apply(replica, Kind.REGISTER, records.encode_registration(bytes(8), limits))
    for _ in range(2):
        payload = switch_payload(Replica(app()).machine, replica.machine.compatible_schema)
        apply(replica, Kind.SCHEMA, payload)
    command = PLAIN.encode(["run", {"code": "self.old += 1"}])
    for number in 1, 2, 3, 1:
        (payload,) = records.session_payloads(records.session_id(2, bytes(8)), number, 0, [command])
        apply(replica, Kind.SESSION_COMMAND, payload)
    for payload in command, PLAIN.encode(["tick", 1.0]), b"\xc1":
        replica.skips.expect(index := replica.last_applied + 1)
        apply(replica, Kind.COMMAND, payload)
        apply(replica, Kind.SKIP, records.encode_skip(index))
