"""A lone save is written and synced by one system call, if the system has one."""

from __future__ import annotations

import errno
import os

import pytest

from raft.storage.files import RealFiles
from tests.simulators.disk import SimulatedDisk
from tests.storage.direct import VOTE, Direct, append, record

needs_the_call = pytest.mark.skipif(not hasattr(os, "RWF_DSYNC"), reason="needs pwritev2")


@pytest.mark.parametrize("most_bytes", [0, 10, 10_000])
def test_a_save_is_durable_whatever_the_one_call_achieves(most_bytes, monkeypatch):
    """D1: it may be missing, or write only a part."""
    whole, calls = SimulatedDisk.pwrite_synced, []

    def partly(disk, fd, buffers, offset):
        return most_bytes and whole(disk, fd, [b"".join(buffers)[:most_bytes]], offset)

    monkeypatch.setattr(SimulatedDisk, "pwrite_synced", partly)
    disk = SimulatedDisk()
    direct = Direct(disk)
    direct.store.save(*VOTE)
    direct.wait(lambda: direct.saved == [1])
    direct.tidied()
    disk.fault = lambda call, _: calls.append(call)
    direct.store.save(*append(1))
    direct.wait(lambda: direct.saved == [1, 2])
    made, found = list(calls), direct.store.read(1, 2, 1000)
    direct.stop()
    assert made == ["pwrite", "fdatasync"] * (2 if most_bytes == 10 else 1)
    assert found == (2, record(1, 1))


@needs_the_call
def test_the_system_is_asked_to_sync(monkeypatch):
    """D5."""
    asked = []
    monkeypatch.setattr(os, "pwritev", lambda *given: asked.append(given) or 1)
    assert RealFiles().pwrite_synced(7, [b"x"], 9) == 1
    assert asked == [(7, [b"x"], 9, os.RWF_DSYNC)]


@needs_the_call
def test_a_missing_call_is_no_failure_of_the_disk(monkeypatch):
    """D3: but a failed one is never repeated."""
    errors = [OSError(errno.EIO, "broken"), OSError(errno.EOPNOTSUPP, ""), NotImplementedError()]

    def refusing(*_):
        raise errors.pop()

    monkeypatch.setattr(os, "pwritev", refusing)
    assert [RealFiles().pwrite_synced(7, [b"x"], 0) for _ in range(2)] == [0, 0]
    with pytest.raises(OSError, match="broken"):
        RealFiles().pwrite_synced(7, [b"x"], 0)
