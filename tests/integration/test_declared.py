"""Indexes, schedules and passes on a real node, with threads and a return to the last release."""

import os

import pytest
import pytest_twisted

from raft.testing.processes import ProcessCluster, twistd
from tests.integration.releases import COMMIT_0_3, restarted, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]

FORMER = """
import threading, time
from raft.objects import *

class App(Durable):
    rows: Table[int, int]
    ticks: int = 0

    @command
    def fill(self, start: int) -> None:
        self.rows.update(dict.fromkeys(range(start, start + 300), 0))

    @command
    def count(self, key: int) -> None:
        time.sleep(0.005)
        self.rows[key] += 1

    @command
    def tick(self) -> int:
        self.ticks += 1
        return self.ticks
"""
NEWER = FORMER.replace("\n    def tick", "(every=1)\n    def tick")
NEWER += """
    by_count = Index[int, int, int]("rows", lambda _, count: count)

    @command
    def begin(self) -> None:
        start_pass("count", self.rows, self.count)

    @query
    def report(self) -> tuple[bool, int]:
        found = [time.sleep(0.0002) or (row, key) for key, row in self.by_count.range()]
        assert found == sorted((row, key) for key, row in self.rows.items())
        return threading.current_thread() is threading.main_thread(), len(self.by_count.find(1))
"""


@pytest.fixture
def cluster(tmp_path):
    settings = {"upgrades": "manual", "machine_path": str(tmp_path)}
    cluster = ProcessCluster(tmp_path / "nodes", 1, machine="app:App", settings=settings)
    yield cluster
    cluster.destroy()


@pytest_twisted.ensureDeferred
async def test_the_last_release_leaves_them_alone(cluster, connect, tmp_path, releases):
    env, path = unpacked(COMMIT_0_3, releases)
    (node,) = cluster.nodes.values()
    node.program = released = [env, f"{path}{os.pathsep}{tmp_path}", *twistd()]
    (source := tmp_path / "app.py").write_text(FORMER)
    await cluster.start()
    client = connect(cluster, timeout_seconds=30)
    await client.write(["fill", {"start": 0}])

    async def timers(only_failing):
        return [each[0] for each in await client.read(["$timers", only_failing, 9])]

    source.write_text(NEWER)
    await restarted(cluster, node, twistd())
    await client.write(["begin"])
    is_main, count = await client.read(["report"])
    assert (is_main, count < 300) == (False, True)

    source.write_text(FORMER)
    await restarted(cluster, node, released)
    ticks = await client.write(["tick"])
    while await timers(True) != ["$schedule:tick", "count"]:
        await client.write(["fill", {"start": 300}])
    assert await client.write(["tick"]) == ticks + 1

    source.write_text(NEWER)
    await restarted(cluster, node, twistd())
    for name in await timers(True):
        await client.write(["$resume-timer", name])
    while "count" in await timers(False):
        await client.read(["report"])
    assert await client.read(["report"]) == [False, 300]
    assert await client.write(["tick"]) > ticks + 2
