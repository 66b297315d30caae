"""The recipes of the last release work with this one, and its nodes can join this one."""

import os
import sys
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.utils import getProcessOutput

from raft.testing.processes import twistd
from tests.integration.load import newcomer, raft
from tests.integration.releases import LAST_COMMIT, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]


@pytest.mark.deep
@pytest.mark.parametrize("machine", ["coordination", "timed_hall:Hall"])
@pytest_twisted.ensureDeferred
async def test_each_kind_of_recipe_works(make_cluster, tmp_path, releases, machine):
    here = Path(__file__).parent
    settings = {"machine_path": str(here.with_name("objects"))} if ":" in machine else {}
    cluster = make_cluster(size=1, machine=machine, settings=settings)
    await cluster.start()
    _, path = unpacked(LAST_COMMIT, releases)
    words = [path, sys.executable, str(here / "released_worker.py"), *cluster.addresses]
    output = await getProcessOutput("env", words, os.environ, tmp_path, errortoo=True)
    assert output == b"[('told', 'job')]\n"


@pytest.mark.deep
@pytest_twisted.ensureDeferred
async def test_a_released_node_joins_unless_it_runs_another_machine(
    make_cluster, connect, releases
):
    """M12: the evidence is the digest, which released nodes send too."""
    cluster = make_cluster(size=1, machine="stack")
    await cluster.start()
    client = connect(cluster, timeout_seconds=20.0)
    await client.write(["put", 1])
    wrong, right = newcomer(cluster, "node2"), newcomer(cluster, "node3")
    wrong.config_path.write_text(wrong.config_path.read_text().replace('"stack"', '"echo"'))
    for node in (wrong, right):
        node.program = [*unpacked(LAST_COMMIT, releases), *twistd()]
        node.start()
    join = ("join", "-e", cluster.node("node1").address, "--config")
    assert "another state machine" in await raft(*join, str(wrong.config_path), fails=True)
    assert await raft(*join, str(right.config_path)) == "node3 is a voter of the cluster.\n"
    await client.write(["put", 2])
