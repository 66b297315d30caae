"""The log and a snapshot of a class that migrates and becomes `Coordinated` give the same state.

Earlier releases have written the data. Never change it, or the classes.
"""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from attrs import Factory, define

from raft.core.configuration import Configuration
from raft.interfaces import SnapshotMeta
from raft.objects import Durable, Table, command, migration
from raft.objects.earlier.replica import FormerReplica

FILE = Path(__file__).with_name("coordinated-1.bin")
SNAPSHOT_AT = 9


@define
class Second(Durable, version=2, retired=["names", "add"]):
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


@pytest.mark.parametrize("from_snapshot", [False, True])
def test_it_replays_to_the_same_outcomes_and_state(from_snapshot):
    made, replica = msgspec.msgpack.decode(FILE.read_bytes()), FormerReplica(Second())
    if from_snapshot:
        meta = SnapshotMeta(SNAPSHOT_AT, 1, Configuration(), 0, 0, "objects", 1)
        replica.restore(meta, [made["snapshot"]])
    for record, outcome in made["entries"][replica.last_applied :]:
        assert applied(replica, record) == tuple(outcome)
    assert replica.digest == made["digest"]
    assert b"".join(replica.engine.snapshot()) == made["state"]
    assert [*replica.engine.timers.listed(None, False)] == [
        ["a", 12, ["expire", {"name": "a"}], 0, ""]
    ]
    assert replica.engine.coordination.query(["queue", "mail"])["delayed"] == 2
