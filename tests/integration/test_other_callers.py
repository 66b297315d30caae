"""Nodes, callers and workers of the last release work beside the new ones as a class changes."""

import os
import subprocess
import sys
from contextlib import ExitStack

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from raft.testing.processes import twistd
from tests.integration.releases import LAST_COMMIT, restarted, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(400)]

APP = """
from dataclasses import dataclass, replace
from raft.objects import AsyncProxy, BlockingProxy, Durable, Table, command, query

@dataclass
class User:
    visits: int
    FIELD

class App(Durable):
    users: Table[int, User]

    @command
    def save(self, key: int, user: User) -> None:
        self.users[key] = user

    @command
    def visit(self, queue: str, key: int) -> None:
        self.enqueue(queue, key)

    @query
    def find(self, key: int) -> User:
        return self.users[key]
"""
CALLER = '''
import asyncio, os, sys, time
from app import *
from raft.aio import AsyncClient
from raft.blocking import BlockingClient, BlockingItem
from raft.worker import Worker

class Remote(BlockingProxy, App): ...
class Later(AsyncProxy, App): ...

worker, QUEUE = Worker(), os.environ["QUEUE"]

def visited(user):
    if os.environ["COPIES"]:
        return replace(user, visits=user.visits + 1)
    user.visits += 1
    return user

@worker.handler(QUEUE)
def handle(job: BlockingItem[int], app: Remote) -> None:
    app.using(finishing=job).save(job.value, visited(app.find(job.value)))

async def save(user):
    async with AsyncClient(sys.argv[1:], timeout_seconds=60) as client:
        await Later(client).save(1, user)

def main():
    """Count a visit with each of two proxies and with a worker, and print the older field."""
    with BlockingClient(sys.argv[1:], timeout_seconds=60) as client:
        app = Remote(client)
        app.save(1, visited(app.find(1)))
        asyncio.run(save(user := visited(app.find(1))))
        app.visit(QUEUE, 1)
        while app.find(1).visits == user.visits:
            time.sleep(0.05)
        print(app.find(1).mails)
'''
SETTINGS = {"election_timeout": 2.0, "upgrades": "manual", "forward": True}


@pytest.fixture
def processes():
    with ExitStack() as stack:
        yield stack


def write_app(directory, field):
    directory.mkdir(exist_ok=True)
    (directory / "app.py").write_text(APP.replace("FIELD", field))
    (directory / "caller.py").write_text(CALLER)


@pytest.mark.deep
@pytest_twisted.ensureDeferred
async def test_a_mixed_cluster_and_back(make_cluster, connect, tmp_path, releases, processes):
    former = [*(released := unpacked(LAST_COMMIT, releases)), *twistd()]
    former[1] += f"{os.pathsep}{tmp_path / 'nodes'}"
    for each in "nodes", "callers":
        write_app(tmp_path / each, "mails: bool = True")
    settings = SETTINGS | {"machine_path": str(tmp_path / "nodes")}
    cluster = make_cluster(machine="app:App", settings=settings)
    first, second, third = cluster.nodes.values()
    for node in first, second, third:
        node.program = former
    await cluster.start(60)
    client = connect(cluster, timeout_seconds=60)
    await client.write(["save", {"key": 1, "user": {"visits": 0, "mails": False}}])
    callers = {
        "released": [*released, "QUEUE=released", "COPIES="],
        "new": ["env", "QUEUE=new", "COPIES="],
        "copying": ["env", "QUEUE=copying", "COPIES=1"],
    }
    for prefix in callers.values():
        words = [*prefix, f"RAFT_ENDPOINTS={','.join(cluster.addresses)}", sys.executable]
        words += ["-c", "from raft.cli.main import main; main()", "worker", "caller:worker"]
        worker = processes.enter_context(subprocess.Popen(words, cwd=tmp_path / "callers"))
        processes.callback(worker.kill)

    async def mails_for(name):
        """Return the older field as a caller reads it, whose visits must change nothing else."""
        before = await client.read(["find", {"key": 1}])
        words = [
            *callers[name],
            sys.executable,
            "-c",
            "import caller; caller.main()",
            third.address,
        ]
        options = {"cwd": tmp_path / "callers", "text": True, "timeout": 90}
        output = await deferToThread(subprocess.check_output, words, **options)
        assert await client.read(["find", {"key": 1}]) == before | {"visits": before["visits"] + 3}
        return output.strip() == "True"

    async def deploy(*programs):
        for node, program in zip((first, second, third), programs, strict=True):
            await restarted(cluster, node, program)
        await cluster.wait_until_equal()
        await client.transfer_leadership(first.id)

    async def is_reported():
        status = await cluster.status(second.id)
        return status and any("lack User.zone" in each["effect"] for each in status["problems"])

    assert [await mails_for(each) for each in callers] == [False, False, False]
    write_app(tmp_path / "nodes", "zone: str = 'UTC'")
    await deploy(twistd(), twistd(), former)
    await client.write(["save", {"key": 1, "user": {"visits": 0, "mails": False, "zone": "CET"}}])
    assert [await mails_for(each) for each in callers] == [False, False, False]
    await cluster.until(is_reported, 30, "a follower does not show the older callers")
    await client.take_snapshot(first.id)
    await client.transfer_leadership(third.id)
    assert [await mails_for(each) for each in ("released", "new")] == [False, False]
    write_app(tmp_path / "nodes", "mails: bool = True")
    await deploy(former, former, former)
    assert [await mails_for(each) for each in callers] == [False, False, False]
    assert not any(each["diverged"] for each in (await cluster.wait_until_equal()).values())
