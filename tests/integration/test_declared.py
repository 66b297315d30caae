"""Indexes, schedules and passes on a real node, which changes to the last release and back."""

import os

import pytest
import pytest_twisted

from raft.testing.processes import ProcessCluster, twistd, with_settings
from tests.integration.releases import LAST_COMMIT, restarted, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]

SOURCE = """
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
        time.sleep(0.05)
        self.rows[key] += 1

    @command(every=1)
    def tick(self) -> None:
        self.ticks += 1

    @query
    def tick_count(self) -> int:
        return self.ticks

    by_count = Index[int, int, int]("rows", lambda _, count: count)

    @command
    def begin(self) -> None:
        start_pass("count", self.rows, self.count)

    @query(thread=True)
    def report(self) -> tuple[bool, int]:
        found = [(row, key) for key, row in self.by_count.range()]
        assert found == sorted((row, key) for key, row in self.rows.items())
        return threading.current_thread() is threading.main_thread(), len(self.by_count.find(1))
"""


@pytest.fixture
def cluster(tmp_path):
    settings = {"machine_path": str(tmp_path)}
    cluster = ProcessCluster(tmp_path / "nodes", 1, machine="app:App", settings=settings)
    yield cluster
    cluster.destroy()


@pytest.mark.deep
@pytest_twisted.ensureDeferred
async def test_they_go_on_under_the_last_release(cluster, connect, tmp_path, releases):
    env, path = unpacked(LAST_COMMIT, releases)
    (node,) = cluster.nodes.values()
    released = [env, f"{path}{os.pathsep}{tmp_path}", *twistd()]
    (tmp_path / "app.py").write_text(SOURCE)
    # A cluster that this release has begun is in a machine version that the last one lacks.
    node.config_path.write_text(with_settings(node.config_path.read_text(), {"upgrades": "manual"}))
    node.program = released
    await cluster.start()
    await restarted(cluster, node, twistd())
    client = connect(cluster, timeout_seconds=30)
    await client.write(["fill", {"start": 0}])
    await client.write(["begin"])

    async def progress():
        """Wait for a run of the schedule and for more rows of the pass; return their number."""
        ticks, (_, before) = await client.read(["tick_count"]), await client.read(["report"])

        async def has_advanced():
            is_main, count = await client.read(["report"])
            has_ticked = await client.read(["tick_count"]) > ticks
            return (is_main, count) if has_ticked and count >= min(before + 1, 300) else None

        is_main, count = await cluster.until(has_advanced, 30, "the timers do not run")
        assert not is_main
        return count

    await progress()
    await restarted(cluster, node, released)
    assert await progress() < 300
    await restarted(cluster, node, twistd())
    while await progress() < 300:
        assert await client.read(["$timers", True, 9]) == []
