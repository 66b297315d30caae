"""Logs and snapshots of the key-value store give the outcomes and the state that they gave."""

from __future__ import annotations

import lzma
from pathlib import Path

import msgspec
import pytest

from raft.core.configuration import Configuration
from raft.interfaces import SnapshotMeta
from raft.machines.kv import KeyValueStore
from raft.replica import Replica


@pytest.mark.slow
@pytest.mark.parametrize(("name", "version"), [("kv-f571513.xz", 1), ("kv-version-2.xz", 2)])
def test_the_log_and_its_snapshot_replay_to_the_same_digest_and_state(
    name: str, version: int
) -> None:
    made = msgspec.msgpack.decode(lzma.decompress(Path(__file__).with_name(name).read_bytes()))
    stores = KeyValueStore(), KeyValueStore()
    from_log, from_snapshot = map(Replica, stores)
    index, content = made["snapshot"]
    from_snapshot.restore(SnapshotMeta(index, 1, Configuration(), 0, 0, "kv", version), [content])
    for replica in (from_log, from_snapshot):
        for record, outcome in made["entries"][replica.last_applied :]:
            index = replica.last_applied + 1
            assert replica.apply(record, 0, index, index + 1).results == [tuple(outcome)], index
        assert replica.digest == made["digest"]
        for query, answer in made["answers"]:
            assert replica.query(query) == tuple(answer)
    # The quota must refuse the same command on a node that has come by either way.
    assert stores[0].used_bytes == stores[1].used_bytes
    assert b"".join(stores[0].snapshot()) == b"".join(stores[1].snapshot())
