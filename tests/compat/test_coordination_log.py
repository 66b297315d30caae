"""A log that the coordination machine of f571513 applied gives the same outcomes and state."""

from __future__ import annotations

import lzma
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raft.coordination import CoordinationMachine
from raft.core.configuration import Configuration
from raft.formats import records
from raft.interfaces import SnapshotMeta
from raft.machines.slices import unpacked
from raft.replica import Replica
from tests.coordination.audit import rows_of

LOG = Path(__file__).with_name("coordination-f571513.xz")


@pytest.fixture(scope="module")
def made() -> Any:
    return msgspec.msgpack.decode(lzma.decompress(LOG.read_bytes()))


def replayed(made: Any, from_snapshot: bool = False) -> Any:
    replica = Replica(CoordinationMachine())
    if from_snapshot:
        index, time_us, content = made["snapshot"]
        meta = SnapshotMeta(index, 1, Configuration(), 0, time_us, "coordination", 1)
        replica.restore(meta, [content])
    for record, outcome in made["entries"][replica.last_applied :]:
        index = replica.last_applied + 1
        # The texts of errors count too: their size decides which results a session keeps.
        assert replica.apply(record, 0, index, index + 1).results == [tuple(outcome)], index
    return replica


@pytest.mark.parametrize("from_snapshot", [False, True])
def test_the_log_replays_to_the_same_digest_and_state(made: Any, from_snapshot: bool) -> None:
    replica, released = replayed(made, from_snapshot), CoordinationMachine()
    released.restore(iter([made["state"]]))
    assert replica.digest == made["digest"]
    assert rows_of(replica.machine) == rows_of(released)


def test_the_state_stays_at_the_switch_and_only_then_the_format_changes(made: Any) -> None:
    replica = replayed(made)
    before, formats = rows_of(replica.machine), []
    for version in (1, 2):
        entry = records.Kind.VERSION, records.encode_version(version)
        replica.apply(records.encode(replica.last_applied + 1, 1, 0, *entry))
        first, *_ = unpacked(replica.machine.snapshot())
        formats.append(first[0])
    assert formats == ["coordination 1", "coordination 2"]
    restored = Replica(CoordinationMachine())
    restored.restore(*replica.snapshot())
    assert restored.machine.active_version == 2
    assert rows_of(restored.machine) == before
