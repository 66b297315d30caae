"""A node warns of a disk that is nearly full, and refuses nothing because of it."""

from __future__ import annotations

import shutil
from types import SimpleNamespace

import pytest

from raft.node.health.space import Space
from raft.storage.files import RealFiles
from raft.storage.wal.log import WriteAheadLog
from tests.simulators.disk import SimulatedDisk

MIB, GIB = 1 << 20, 1 << 30


@pytest.fixture
def space(monkeypatch):
    """Return the watch of a node whose snapshots have 1 MiB, after each 64 MiB of log."""
    log = SimpleNamespace(last_index=9, size_bytes=lambda start, end: 0)
    context = SimpleNamespace(
        id="a",
        server=SimpleNamespace(log=log, snapshot_index=0),
        replica=SimpleNamespace(quota=None, resolved=SimpleNamespace(database=None)),
        usage=None,
    )
    monkeypatch.setattr(shutil, "disk_usage", lambda _: context.usage)
    return Space(context, SimpleNamespace(size_bytes=MIB, period_bytes=64 * MIB))


def is_low(space, free, total):
    space.context.usage = SimpleNamespace(free=free, total=total)
    space.context.free_and_total_bytes = WriteAheadLog("/data", RealFiles()).free_and_total_bytes
    space.check()
    return space.is_low


@pytest.mark.parametrize(
    ("free", "total", "expected"),
    [
        (2 * GIB, 1000 * GIB, False),
        (GIB - 1, 1000 * GIB, True),
        (500 * MIB, 4 * GIB, False),
        (400 * MIB, 4 * GIB, True),
        (66 * MIB, 100 * MIB, False),
        (64 * MIB, 100 * MIB, True),
        (0, 0, False),
    ],
)
def test_space_is_low_below_a_tenth_and_a_gibibyte_or_what_comes_next(space, free, total, expected):
    assert is_low(space, free, total) == expected


def test_a_large_snapshot_needs_more_than_the_usual_margin(space):
    space.policy.size_bytes = 5 * GIB
    assert is_low(space, 4 * GIB, 1000 * GIB)


def test_the_warning_does_not_come_and_go_at_its_threshold(space):
    found = [is_low(space, free, 1000 * GIB) for free in (GIB + 1, GIB - 1, GIB + 1, 2 * GIB)]
    assert found == [False, True, True, False]


def test_a_simulated_disk_has_no_known_space():
    assert WriteAheadLog("/", SimulatedDisk()).free_and_total_bytes == (None, None)
