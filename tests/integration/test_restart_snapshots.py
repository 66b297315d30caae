"""N9: a restart snapshot that a kill or a full disk interrupts loses nothing."""

import os

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from tests.integration.test_full_disk import fill_up
from tests.integration.test_full_disk import mounts as mounts

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(90)]

CODE = """
import os, signal, time
from zope.interface import implementer
from raft import IStateMachine

@implementer(IStateMachine)
class Total:
    restart_snapshots, total = True, 0

    def apply(self, command, context):
        time.sleep(0.02)
        self.total += 1
        return self.total

    def query(self, query):
        return self.total

    def snapshot(self):
        return self.chunks(self.total)

    def chunks(self, total):
        yield bytes(8192)
        if os.path.exists(trigger := __file__ + ".kill"):
            os.unlink(trigger)
            os.kill(os.getpid(), signal.SIGKILL)
        yield b"%d" % total

    def restore(self, chunks):
        self.total = int(b"".join(chunks).lstrip(bytes(1)))
"""


@pytest.fixture
def cluster(make_cluster, tmp_path, monkeypatch):
    (tmp_path / "total.py").write_text(CODE)
    paths = [str(tmp_path), *filter(None, [os.environ.get("PYTHONPATH")])]
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(paths))
    return make_cluster(size=1, machine="total:Total", settings={"segment_bytes": 1 << 16})


async def write_until(client, condition):
    """Return the number of commands that were acknowledged in all."""
    while True:
        total = await client.write(None, 20)
        if condition():
            return total


@pytest.mark.no_fork
@pytest_twisted.ensureDeferred
async def test_a_kill_while_it_is_written(cluster, connect, tmp_path):
    await cluster.start()
    (node,), client = cluster.nodes.values(), connect(cluster)
    total = await write_until(client, (node.data_directory / "restart.snap").exists)
    (trigger := tmp_path / "total.py.kill").touch()
    writing = Deferred.fromCoroutine(write_until(client, lambda: not trigger.exists()))

    async def is_killed():
        return not node.running

    await cluster.until(is_killed, 30, "the node takes no further restart snapshot")
    assert list(node.data_directory.glob("*.snap.*.tmp"))
    await cluster.restart(node.id)
    assert total < await writing == await client.read(None, 20)
    assert "Restored the restart snapshot" in node.log


@pytest.mark.no_fork
@pytest_twisted.ensureDeferred
async def test_a_disk_that_has_no_space_for_it(mounts, cluster, connect):
    (node,) = cluster.nodes.values()
    mounts.mount(node.data_directory, 4 << 20)
    await cluster.start()
    client = connect(cluster)
    await write_until(client, (node.data_directory / "restart.snap").exists)
    fill_up(node.data_directory / "ballast")
    total = await write_until(client, lambda: "No restart snapshot was taken" in node.log)
    cluster.kill(node.id)
    (node.data_directory / "ballast").unlink()
    await cluster.restart(node.id)
    assert await client.read(None, 20) == total
