"""Nodes of txraft 0.2 with a `Coordinated` class become `Durable` one by one, under writes."""

import os
import sys
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.utils import getProcessOutput

from raft.coordination import Coordination
from raft.testing.processes import twistd
from tests.integration.load import pause
from tests.integration.releases import FROZEN_COMMIT, restarted, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(240)]

SOURCE = """
from attrs import Factory, define, frozen
from raft.objects import BlockingProxy, Coordinated, Table, command, query

@frozen
class Row:
    number: int

@define
class App(Coordinated):
    rows: Table[int, Row] = Factory(Table)

    @command
    def store(self, row: Row) -> Row:
        self.rows[len(self.rows)] = row
        self.start_timer(str(row.number), 1, self.ring, row.number)
        return row

    @command
    def ring(self, number: int) -> None:
        self.enqueue("rung", number)

    @query
    def numbers(self) -> list[int]:
        return [row.number for row in self.rows.values()]

if __name__ == "__main__":
    import sys
    from raft.blocking import BlockingClient

    class Remote(BlockingProxy, App): ...

    with BlockingClient(sys.argv[1:], timeout_seconds=30) as client:
        print(Remote(client).store(Row(-1)))
"""


@pytest_twisted.ensureDeferred
async def test_rows_timers_jobs_locks_and_released_clients_go_on(make_cluster, connect, releases):
    released = unpacked(FROZEN_COMMIT, releases)
    cluster = make_cluster(machine="app:App", settings={"snapshot_entries": 50})
    (app := cluster.directory / "app.py").write_text(SOURCE)
    first, second, third = cluster.nodes.values()
    for node in cluster.nodes.values():
        node.program = [*released, *twistd()]
    await cluster.start(60)
    await cluster.wait_until_equal()
    client, written, running = connect(cluster, timeout_seconds=60.0), [], True
    c = Coordination(client, lease_seconds=120)
    held = await c.lock("held throughout").acquire()

    async def load():
        while running:
            await client.write(["store", {"row": {"number": len(written)}}])
            written.append(len(written))
            await pause(5)

    async def install(node, base):
        """Restart a node with this base class, and let it lead for a while."""
        app.write_text(SOURCE.replace("Coordinated", base))
        await restarted(cluster, node, twistd() if base == "Durable" else [*released, *twistd()])
        if await cluster.wait_for_leader() != node.id:
            await client.transfer_leadership(node.id)
        wanted = len(written) + 30
        while len(written) < wanted:
            assert not loading.called
            await pause()

    async def has_switched():
        return all(each and not each["takeover"] for each in (await cluster.statuses()).values())

    async def have_all_rung():
        return not await client.read(["$timers", False, 1])

    loading = Deferred.fromCoroutine(load())
    await install(first, "Durable")
    assert (await client.status(first.id))["takeover"] == "waiting"
    await client.take_snapshot(first.id)
    await install(first, "Coordinated")
    for node in (second, third, first):
        await install(node, "Durable")
    await cluster.until(has_switched, 60, "the class does not become Durable")
    await install(second, "Durable")
    running = False
    await loading
    await cluster.until(have_all_rung, 60, "timers are left")
    assert await client.read(["numbers", {}]) == written
    assert (await c.queue("rung").counts())["ready"] == len(written)
    assert await held.release()
    await c.close()

    app.write_text(SOURCE)
    worker = Path(__file__).with_name("released_worker.py")
    for path, shown in ((app, b"Row(number=-1)\n"), (worker, b"[('told', 'job')]\n")):
        words = [*released[1:], sys.executable, str(path), *cluster.addresses]
        assert await getProcessOutput("env", words, os.environ, app.parent, errortoo=True) == shown
    assert [each["diverged"] for each in (await cluster.wait_until_equal()).values()] == [{}] * 3
