"""A cluster whose state machine has lost state: the steps of the refusal make it serve again."""

from __future__ import annotations

import re
import shutil
import signal
from pathlib import Path

import pytest
import pytest_twisted

import raft
from raft.client import RaftClient
from raft.testing.processes import twistd
from tests.integration.load import raft as typed
from tests.integration.releases import COMMIT_0_6, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(240)]

ROOT = Path(__file__).parents[2]

CODE = """
import json, time
from zope.interface import implementer
from raft import IStateMachine

SAVED = %r

@implementer(IStateMachine)
class Accounts:
    check_snapshots = False

    def __init__(self):
        self.names = []

    def apply(self, command, context):
        if command == "work":
            return time.sleep(0.1)
        self.names.append(command)
        return len(self.names)

    def query(self, query):
        return self.names

    def snapshot(self):
        return [json.dumps({name: getattr(self, name) for name in SAVED}).encode()]

    def restore(self, chunks):
        vars(self).update(json.loads(b"".join(chunks)))
"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", f"{Path(raft.__file__).parent.parent}:{tmp_path}")
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    return lambda saved: (tmp_path / "forgetful.py").write_text(CODE % saved)


async def stop(cluster):
    await cluster.wait_until_equal()
    for node in cluster.nodes.values():
        node.signal(signal.SIGTERM)
    await ended(cluster)


async def ended(cluster):
    async def have_ended():
        return not cluster.running

    await cluster.until(have_ended, 60.0, "the nodes do not end")


async def refusal(cluster):
    cluster.start_processes()
    await ended(cluster)
    return cluster.node("node1").log.splitlines()[-1]


async def follow_the_steps(cluster, text):
    """Run the steps to which `text` refers, and return the names that every node then has."""
    assert '"When a node refuses new code"' in text
    page = (ROOT / "docs/howto/replay.md").read_text("utf-8")
    section = page.partition("### Accept the new state")[2].partition("\n## ")[0]
    steps = re.findall(r"`raft ([^`]*)`", " ".join(section.split()))
    assert steps == ["recover --survey DIR", "recover DIR --force", "snapshot"]
    assert "delete the file `checkpoint`" in section
    kept, *others = cluster.nodes.values()
    await typed("recover", "--survey", str(kept.data_directory))
    await typed("recover", str(kept.data_directory), "--force", "--yes")
    (kept.data_directory / "checkpoint").unlink()
    await cluster.restart(kept.id)
    await typed("read", "null", "-e", kept.address, "-t", "30")
    await typed("snapshot", "-e", kept.address)
    for node in others:
        shutil.rmtree(node.data_directory)
        text = node.config_path.read_text().partition("\n[[members]]")[0]
        advertised = f'[advertise]\npeers = "{node.place.peers}"\nclients = "{node.address}"\n'
        node.config_path.write_text(text.replace("# [advertise]\n", advertised, 1))
        node.start()
        await typed("join", "--config", str(node.config_path), "--to", kept.address)
    client = RaftClient(cluster.addresses, timeout_seconds=30)
    await client.write("last")
    await client.close()
    await stop(cluster)
    await cluster.start(60)
    found = []
    for address in cluster.addresses:
        client = RaftClient(address, timeout_seconds=30)
        found.append(await client.read(None))
        await client.close()
    assert found == [found[0]] * 3
    return found[0]


async def write(cluster, *commands):
    client = RaftClient(cluster.addresses, timeout_seconds=30)
    results = [await client.write(each) for each in commands]
    await client.close()
    return results


@pytest_twisted.ensureDeferred
async def test_after_a_regular_snapshot_that_lacks_state(make_cluster, install):
    install([])
    cluster = make_cluster(machine="forgetful:Accounts")
    await cluster.start()
    await write(cluster, "ada")
    await cluster.wait_until_equal()
    await typed("snapshot", "-e", ",".join(cluster.addresses))
    assert await write(cluster, "bob") == [2]
    await stop(cluster)
    install(["names"])
    text = await refusal(cluster)
    assert "its snapshots lose state" in text
    assert await follow_the_steps(cluster, text) == ["bob", "last"]


@pytest.mark.deep
@pytest.mark.no_fork
@pytest_twisted.ensureDeferred
async def test_after_the_restart_snapshots_of_0_6(
    make_cluster, install, releases, tmp_path, monkeypatch
):
    # Only the data of that release matters here, so the test's clients may talk to its nodes.
    monkeypatch.setattr("raft.transport.client.boxes.is_too_old", lambda _: False)
    install([])
    cluster = make_cluster(machine="forgetful:Accounts")
    env, path = unpacked(COMMIT_0_6, releases)
    for node in cluster.nodes.values():
        node.program = [env, f"{path}:{tmp_path}", *twistd()]
    await cluster.start(60)
    await write(cluster, "ada", *["work"] * 35)
    await stop(cluster)
    await cluster.start(60)
    assert await write(cluster, "bob") == [1]
    await stop(cluster)
    install(["names"])
    for node in cluster.nodes.values():
        node.program = twistd()
    text = await refusal(cluster)
    assert "its snapshots lose state" in text
    assert await follow_the_steps(cluster, text) == ["ada", "bob", "last"]
