"""Modules that a released manual names keep their paths."""

import importlib

import pytest


@pytest.mark.parametrize(
    "path",
    [
        "raft.storage.directory.DataDirectory",
        "raft.storage.repair_plan.plan",
        "raft.storage.survey.survey",
        "raft.storage.wal.WriteAheadLog",
        "raft.transport.wire.StateDigest",
    ],
)
def test_it_can_be_imported(path):
    module, _, name = path.rpartition(".")
    assert callable(getattr(importlib.import_module(module), name))
