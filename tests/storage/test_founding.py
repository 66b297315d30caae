"""M8: which cluster a data directory belongs to after the lines of its node's file were edited."""

from __future__ import annotations

import os

import pytest

from raft.core.outputs import HardState
from raft.formats.records import encode
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.files import RealFiles
from raft.storage.wal.recovery import LogRecovery

OLD, NEW = "0" * 32, "1" * 32
FOUNDING = HardState(1)


def written(path, hard_state, entries, term=1):
    """Make a directory of cluster OLD whose log has so many entries; return its identity."""
    directory = DataDirectory.open(path, "a", OLD)
    records = b"".join(encode(index, term, 0, 1, b"x") for index in range(1, entries + 1))
    writer = LogRecovery(RealFiles(), path, 1 << 16, int(directory.identity.incarnation, 16)).run()
    writer.write([(1, hard_state, None, 1, entries + 1, records)])
    writer.seal()
    writer.close()
    directory.release()
    return directory.identity


def reopened(path, cluster_id=NEW):
    directory = DataDirectory.open(path, "a", cluster_id)
    directory.release()
    return directory.identity


@pytest.mark.parametrize(
    ("hard_state", "entries"),
    [(FOUNDING, 2), (HardState(2), 1), (HardState(1, "a"), 1)],
    ids=["an entry of a leader", "a later term", "a vote"],
)
def test_a_directory_with_a_history_tells_its_cluster(tmp_path, hard_state, entries):
    """An edited address locks nobody out, and makes no second cluster of the first one."""
    path = str(tmp_path / "a")
    identity = written(path, hard_state, entries)
    assert reopened(path) == identity
    assert any(name.endswith(".wal") for name in os.listdir(path))


def test_a_server_that_did_no_more_than_found_founds_anew_by_its_file(tmp_path):
    """Nobody ever counted on it: it may keep its incarnation, and its log begins anew."""
    path = str(tmp_path / "a")
    identity = written(path, FOUNDING, 1)
    found = reopened(path)
    assert (found.cluster_id, found.incarnation) == (NEW, identity.incarnation)
    assert not [name for name in os.listdir(path) if name.endswith(".wal")]
    assert reopened(path).cluster_id == NEW


@pytest.mark.parametrize("name", ["repair", "diverged", f"snapshot-{1:020}-{1:020}.snap"])
def test_what_tells_of_a_longer_history_keeps_the_cluster(tmp_path, name):
    """M9: a log that is being repaired may be short, and its server has voted."""
    path = str(tmp_path / "a")
    written(path, FOUNDING, 1)
    (tmp_path / "a" / name).write_bytes(b"")
    assert reopened(path).cluster_id == OLD


def test_a_recovered_cluster_is_the_one_of_its_file(tmp_path):
    path = str(tmp_path / "a")
    directory = DataDirectory.open(path, "a", OLD + "+1234")
    directory.release()
    assert reopened(path, OLD).cluster_id == OLD + "+1234"
