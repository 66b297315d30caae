"""The log and a snapshot of a class that migrates and becomes `Coordinated` give the same state.

`python tests/compat/test_coordinated.py` has written the file. Never change it, or the classes.
"""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from attrs import Factory, define

from raft.codec import PLAIN
from raft.core.configuration import Configuration
from raft.formats import records
from raft.interfaces import IStateMachine, SnapshotMeta
from raft.objects import Coordinated, Replicated, Table, command, migration
from raft.replica import Replica, schemas

FILE = Path(__file__).with_name("coordinated-1.bin")
SNAPSHOT_AT = 9


@define
class First(Replicated):
    names: Table[str, str] = Factory(Table)

    @command
    def add(self, name: str) -> None:
        self.names[name] = name.upper()


@define
class Second(Coordinated, version=2, retired=["names", "add"]):
    names: Table[str, str] = Factory(Table)
    lengths: Table[str, int] = Factory(Table)

    @command
    def add(self, name: str) -> None:
        self.names[name] = name.upper()

    @migration(2)
    def measure(self) -> None:
        for name, text in self.names.items():
            self.lengths[name] = len(text) - 1
            self.start_timer(name, 2.5, self.expire, name)

    @command
    def expire(self, name: str) -> None:
        self.enqueue("mail", {"share": 6 // self.lengths.pop(name)}, delay=1, attempts=2)


def applied(replica, record):
    index = replica.last_applied + 1
    return replica.apply(record, 0, index, index + 1).results[0]


def make():
    replica, made = Replica(IStateMachine(Second())), {"entries": []}
    steps = [
        IStateMachine(First()).schema,
        *(["add", {"name": name}] for name in ("a", "ab", "abc")),
        replica.machine.schema,
        ["tick", 1_900_000_000.0],
        *(["$timer", name] for name in ("ab", "a", "ab", "ab", "")),
        ["$resume-timer", "a"],
        ["expire", {"name": "abc"}, {"if": [], "then": [["set", "key", 1]]}],
        ["$cancel-timer", "abc"],
    ]
    for index, step in enumerate(steps, 1):
        payload = records.Kind.COMMAND, PLAIN.encode(step)
        if isinstance(step, bytes):
            payload = records.Kind.SCHEMA, schemas.switch_payload(replica.machine, step)
        record = records.encode(index, 1, index * 1_000_000, *payload)
        made["entries"].append([record, applied(replica, record)])
        if index == SNAPSHOT_AT:
            made["snapshot"] = b"".join(replica.snapshot()[1])
    made |= {"digest": replica.digest, "state": b"".join(replica.machine.snapshot())}
    FILE.write_bytes(msgspec.msgpack.encode(made))


@pytest.mark.parametrize("from_snapshot", [False, True])
def test_it_replays_to_the_same_outcomes_and_state(from_snapshot):
    made, replica = msgspec.msgpack.decode(FILE.read_bytes()), Replica(IStateMachine(Second()))
    if from_snapshot:
        meta = SnapshotMeta(SNAPSHOT_AT, 1, Configuration(), 0, 0, "objects", 1)
        replica.restore(meta, [made["snapshot"]])
    for record, outcome in made["entries"][replica.last_applied :]:
        assert applied(replica, record) == tuple(outcome)
    assert replica.digest == made["digest"]
    assert b"".join(replica.machine.snapshot()) == made["state"]
    assert replica.machine.query(["$timers", False, 9]) == [
        ["a", 12, ["expire", {"name": "a"}], 0, ""]
    ]
    assert replica.machine.query(["queue", "mail"])["delayed"] == 2


if __name__ == "__main__":
    make()
