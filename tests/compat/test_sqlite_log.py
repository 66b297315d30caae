"""Logs of the SQLite machine replay to the outcomes that they had (`make_sqlite_log.py`)."""

from __future__ import annotations

import lzma
from pathlib import Path

import msgspec
import pytest

from raft.machines.sqlite import SQLiteDatabase
from raft.replica import Replica


@pytest.mark.parametrize(
    "name", ["f571513", "version-3", "3c1410d", "version-4", "423dd164", "version-5", "version-6"]
)
def test_a_log_has_the_same_outcomes_and_digest(tmp_path: Path, name: str) -> None:
    made = msgspec.msgpack.decode(
        lzma.decompress(Path(__file__).with_name(f"sqlite-{name}.xz").read_bytes())
    )
    replica = Replica(SQLiteDatabase(tmp_path))
    replica.open()
    for index, (record, outcome) in enumerate(made["entries"], 1):
        assert replica.apply(record, 0, index, index + 1).results == [tuple(outcome)], index
    assert replica.digest == made["digest"]
    replica.close()
