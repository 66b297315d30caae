"""A node in an application's process checks its snapshots, unless a fork could harm a thread."""

import json
import subprocess
import sys

import pytest

from raft.testing.processes import ProcessCluster

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(sys.platform != "linux", reason="a child is isolated only on Linux"),
]

PROGRAM = """
import _thread, asyncio, json, os, sys, tempfile, threading
from twisted.internet import task
from zope.interface import implementer
import raft
from raft.aio import AsyncNode

host, beside, path = sys.argv[1:]
local, made, forks = threading.local(), threading.Event(), []
os.register_at_fork(before=lambda: forks.append(1))

@implementer(raft.IStateMachine)
class Forgets:
    total = 0
    def apply(self, command, context): self.total += command
    def query(self, query): return self.total
    def snapshot(self): return [b"nothing"]
    def restore(self, chunks): list(chunks)

def keep_a_file(waits=True):
    local.file = tempfile.NamedTemporaryFile(dir=".", prefix="spool")
    made.set()
    if waits:
        threading.Event().wait()

async def use(service, run):
    if beside == "thread":
        threading.Thread(target=keep_a_file, name="uploads", daemon=True).start()
    elif beside == "bare thread":
        _thread.start_new_thread(keep_a_file, ())
    elif beside == "pool of queries":
        service.reactor.getThreadPool().callInThread(keep_a_file, False)
    if beside:
        made.wait()
    await run(service.when_leader())
    await run(service.write(1))
    await run(service.take_snapshot().addErrback(lambda _: None))
    await run(service.write(1))
    status, total = service.status(), await run(service.read(None))
    files = sum(each.startswith("spool") for each in os.listdir())
    facts = status["snapshot_doubt"], status["snapshot_unchecked"], total, files, bool(forks)
    print(json.dumps(facts))

async def in_twisted(reactor):
    service = raft.make_node(path, machine=Forgets())
    service.startService()
    await use(service, lambda call: call)
    await service.stopService()

async def in_asyncio():
    async with AsyncNode(path, Forgets()) as node:
        await use(node.service, node.run)

asyncio.run(in_asyncio()) if host == "asyncio" else task.react(in_twisted)
"""


def facts_of(directory, host, beside):
    (node,) = ProcessCluster(directory, 1, settings={"request_timeout": 30}).nodes.values()
    words = [sys.executable, "-c", PROGRAM, host, beside, node.config_path]
    ran = subprocess.run(words, cwd=directory, capture_output=True, timeout=60, check=False)
    assert ran.returncode == 0, ran.stderr.decode()
    return json.loads(ran.stdout)


@pytest.mark.parametrize("host", ["twisted", "asyncio"])
def test_a_host_without_threads_is_checked(tmp_path, host):
    doubt, *rest = facts_of(tmp_path, host, "")
    assert "back self.total" in doubt
    assert rest == ["", 2, 0, True]


@pytest.mark.parametrize(
    ("host", "beside", "name"),
    [
        ("asyncio", "thread", "'uploads'"),
        ("twisted", "bare thread", "another thread"),
        ("twisted", "pool of queries", "PoolThread"),
    ],
)
def test_a_host_with_a_thread_does_not_fork(tmp_path, host, beside, name):
    doubt, unchecked, *rest = facts_of(tmp_path, host, beside)
    assert name in unchecked
    assert (doubt, rest) == ("", [2, 1, False])
