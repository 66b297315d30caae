"""Manual upgrades outlast the replacement of members, and `finalize` says what prevents it."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from raft.config.parsing import parse_config
from raft.errors import Refused
from raft.storage.memory import MemoryStorage
from raft.tap import settings_of
from tests.node.deployment import Adder, Deployment, Second, roll_out


def replace_all(cluster, **settings):
    cluster._settings |= {"upgrades": "automatic", "first_members": (), **settings}
    for member in cluster._members:
        cluster.run(cluster.caller.remove(member.id))
        cluster.crash(member.id)
        shutil.rmtree(cluster.directory(member.id))
        cluster._disks[member.id] = MemoryStorage()
        cluster.restart(member.id)
        cluster.run(cluster.caller.add(member))
        cluster.advance(2)


@pytest.mark.slow
@pytest.mark.parametrize(("inherits", "version"), [(True, 1), (False, 2)])
def test_replacements_keep_manual_upgrades_unless_their_files_say_otherwise(inherits, version):
    with Deployment(Adder, upgrades="manual") as cluster:
        cluster.write(0)
        replace_all(cluster, inherits_upgrades=inherits)
        roll_out(cluster, Second)
        assert cluster.nodes["n1"].status()["machine_version"] == version
        cluster._settings["inherits_upgrades"] = False
        roll_out(cluster, Second)
        assert cluster.nodes["n1"].status()["machine_version"] == 2


@pytest.mark.parametrize(("line", "inherits"), [("", True), ('upgrades = "automatic"', False)])
def test_only_a_file_without_the_key_inherits(line, inherits):
    text = f'[node]\nid = "a"\ncluster = "c"\ndata_directory = "d"\n{line}\n'
    text += '[listen]\npeers = "unix:/p"\nclients = "unix:/c"\n'
    assert settings_of(parse_config(text, Path("a.toml"))).inherits_upgrades is inherits


@pytest.mark.parametrize(("size", "cause"), [(1, "disk of the leader"), (3, "has a full disk")])
def test_finalize_names_the_full_disks(size, cause):
    with Deployment(Adder, nodes=size, upgrades="manual") as cluster:
        roll_out(cluster, Second)
        for id in cluster.nodes:
            cluster._disks[id].full = size == 1 or id != cluster.leader
        cluster.advance(3)
        with pytest.raises(Refused, match=cause):
            cluster.run(cluster.caller.finalize_upgrade())
