"""Nodes, callers and workers of the last release work beside the new ones."""

import os
import subprocess
import sys

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from raft.testing.processes import ProcessCluster, twistd
from tests.integration.releases import LAST_COMMIT, restarted, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(180)]

SOURCE = '''
import sys, time, uuid
from pydantic import BaseModel, Field
from raft.blocking import BlockingClient, BlockingCoordination
from raft.objects import BlockingProxy, Durable, Table, command, query

class User(BaseModel, extra="allow"):
    id: uuid.UUID = Field(default_factory=uuid.uuid4)
    name: str
    plan: str = "free"

class App(Durable):
    users: Table[uuid.UUID, User]

    @command
    def save(self, user: User) -> User:
        self.start_timer(str(user.id), 0, self.store, user)
        return user

    @command
    def store(self, user: User) -> None:
        self.users[user.id] = user
        self.enqueue("new", user)

    @query
    def all(self) -> list[User]:
        return list(self.users.values())

class Remote(BlockingProxy, App): ...

def main():
    """Print what a user has kept on its way through a timer, a row and a job."""
    with BlockingClient(sys.argv[1:], timeout_seconds=30) as client:
        with BlockingCoordination(sys.argv[1:], timeout_seconds=30) as coordination:
            app, kept = Remote(client), set()
            for user in User(name="a"), User(name="a", more=1):
                assert app.save(user) == user
                with coordination.queue("new", User).get(timeout=30) as job:
                    (row,) = (each for each in app.all() if each.id == user.id)
                    assert job.value == row == user
                kept |= {*user.model_extra}
                found = {"row": row, "job": job.value}
                kept |= {at for at in found if "id" not in found[at].model_fields_set}
            app.save(User(name="b"))
            with coordination.queue("new").get(timeout=30) as job:
                assert job.value.keys() == {"$type", "id", "name", "plan"}
            print(*sorted(kept))
'''


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "app.py").write_text(SOURCE)
    settings = {"election_timeout": 1.0, "upgrades": "manual", "machine_path": str(tmp_path)}
    cluster = ProcessCluster(tmp_path / "nodes", machine="app:App", settings=settings)
    yield cluster
    cluster.destroy()


@pytest.mark.deep
@pytest_twisted.ensureDeferred
async def test_a_model_stays_whole_in_a_mixed_cluster(cluster, connect, tmp_path, releases):
    env, path = unpacked(LAST_COMMIT, releases)
    released = [env, f"{path}{os.pathsep}{tmp_path}"]
    first, *others = cluster.nodes.values()
    for node in cluster.nodes.values():
        node.program = [*released, *twistd()]
    await cluster.start()
    client = connect(cluster, timeout_seconds=30)

    def run(*prefix):
        words = [*prefix, sys.executable, "-c", "import app; app.main()", *cluster.addresses]
        done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=90)
        assert done.returncode == 0, done.stderr
        return done.stdout.split()

    async def check_with(program):
        await restarted(cluster, first, program)
        await cluster.wait_until_equal()
        await client.transfer_leadership(first.id)
        for prefix in released, []:
            assert await deferToThread(run, *prefix) == ["job", "more", "row"]
        await client.take_snapshot(first.id)

    await check_with(twistd())
    for node in others:
        await restarted(cluster, node, twistd())
    await check_with([*released, *twistd()])
    assert not any(each["diverged"] for each in (await cluster.wait_until_equal()).values())
