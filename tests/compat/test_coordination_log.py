"""Logs of each version of the coordination machine give the same outcomes and state."""

from __future__ import annotations

import lzma
from functools import cache
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raft import codec
from raft.coordination import CoordinationMachine
from raft.core.configuration import Configuration
from raft.formats import records
from raft.interfaces import SnapshotMeta
from raft.machines.slices import unpacked
from raft.replica import Replica
from raft.replica import replica as applying
from tests.coordination.audit import rows_of

LOGS = {
    1: "coordination-f571513.xz",
    2: "coordination-version-2.xz",
    3: "coordination-version-3.xz",
    4: "coordination-version-4.xz",
}


@cache
def made_by(version: int) -> Any:
    content = Path(__file__).with_name(LOGS[version]).read_bytes()
    return msgspec.msgpack.decode(lzma.decompress(content))


def replayed(version: int, from_snapshot: bool = False) -> Any:
    made, replica = made_by(version), Replica(CoordinationMachine())
    if from_snapshot:
        index, time_us, content = made["snapshot"]
        meta = SnapshotMeta(index, 1, Configuration(), 0, time_us, "coordination", version)
        replica.restore(meta, [content])
    for record, outcome in made["entries"][replica.last_applied :]:
        index = replica.last_applied + 1
        # The texts of errors count too: their size decides which results a session keeps.
        assert replica.apply(record, 0, index, index + 1).results == [tuple(outcome)], index
    return replica


@pytest.mark.parametrize("from_snapshot", [False, True])
@pytest.mark.parametrize("version", LOGS)
def test_the_log_replays_to_the_same_digest_and_state(version: int, from_snapshot: bool) -> None:
    made, replica, released = (
        made_by(version),
        replayed(version, from_snapshot),
        CoordinationMachine(),
    )
    released.active_version = version
    released.restore(iter([made["state"]]))
    assert replica.digest == made["digest"]
    assert rows_of(replica.machine) == rows_of(released)


@pytest.mark.parametrize("version", LOGS)
def test_commands_whose_values_stay_encoded_have_the_same_outcomes(
    version: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every command takes the way of a wide one, and no list or dict in it counts as short."""
    monkeypatch.setattr(applying, "WIDE_BYTES", 0)
    monkeypatch.setattr(applying, "is_wide", bool)
    monkeypatch.setattr(codec, "OUTLINED_BYTES", 1)
    assert replayed(version).digest == made_by(version)["digest"]


def test_the_state_stays_at_the_switch_and_only_then_the_format_changes() -> None:
    replica = replayed(1)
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
