"""Modules that a released manual names keep their paths, and the manual names no further ones."""

import importlib
import re
from pathlib import Path

import pytest

import raft

ROOT = Path(__file__).parents[2]

NAMED = {
    f"raft.{name}"
    for name in """
    aio api blocking codec config config.node_files coordination core core.configuration
    core.elections core.founding core.log core.membership core.messages core.ordinary core.progress
    core.reads core.replication core.server core.snapshots core.transfer errors formats.records
    interfaces machines machines.kv machines.overlaid machines.slices machines.sqlite
    node.health.reports objects release replica replica.restoration replica.sessions replica.skips
    replica.snapshot_format storage.records storage.repair.plan storage.repair.survey
    storage.repair_plan storage.snapshots storage.survey storage.wal storage.wal.log tap testing
    testing.history testing.history_file testing.linearizability testing.processes
    testing.pytest_plugin transport.commands transport.peer.network transport.wire
    """.split()
}
"""The modules in the manuals of all releases, public or named in passing."""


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


def test_every_module_that_was_named_can_be_imported():
    for name in NAMED:
        importlib.import_module(name)


def test_the_manual_makes_no_private_module_a_promise():
    """To name one, list it in the API reference: it can never move afterwards."""

    def modules(page):
        for name in re.findall(r"\braft(?:\.[a-z_0-9]+)+", page.read_text(encoding="utf-8")):
            path = Path(raft.__file__).parent.joinpath(*name.split(".")[1:])
            if path.is_dir() or path.with_suffix(".py").is_file():
                yield name

    allowed = NAMED | set(modules(ROOT / "docs" / "reference" / "api.md"))
    pages = [ROOT / "README.md", ROOT / "CHANGES.md", *(ROOT / "docs").rglob("*.md")]
    found = {(page.name, name) for page in pages for name in modules(page) if name not in allowed}
    assert found == set()
