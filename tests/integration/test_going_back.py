"""With manual upgrades, a cluster goes from txraft 0.1 to this release and back, under writes."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from raft.errors import BadBackup
from raft.release import VERSION
from raft.testing.processes import twistd
from tests.integration.load import pause
from tests.integration.releases import FORMER_COMMIT, MACHINES, restarted, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(240)]

FORMER_CLASS = """
import enum
from attrs import Factory, define, frozen
from raft.objects import Replicated, Table, command, query

class Kind(enum.Enum):
    PLAIN = 1

@frozen
class Row:
    number: int
    kind: Kind = Kind.PLAIN

@define
class App(Replicated):
    rows: Table[int, Row] = Factory(Table)
    level: float = 0.5

    @command
    def put(self, number: int) -> None:
        self.rows[len(self.rows)], self.level = Row(number), number

    @query
    def numbers(self) -> list[int]:
        return [row.number for row in self.rows.values()]
"""
NEW_CLASS = FORMER_CLASS.replace("Kind.PLAIN\n", "Kind.PLAIN\n    note: str = ''\n")
WORK = {
    "sqlite": MACHINES["sqlite"],
    "app:App": (None, lambda number: ["put", {"number": number}], ["numbers"], list),
}


async def raft(cluster, *words):
    command = [
        Path(sys.executable).with_name("raft"),
        *words,
        "-t",
        "20",
        "-e",
        cluster.addresses[0],
    ]
    done = await deferToThread(subprocess.run, command, input="", capture_output=True, text=True)
    assert not done.returncode, done
    return done.stdout


@pytest.mark.parametrize("machine", WORK)
@pytest_twisted.ensureDeferred
async def test_all_nodes_are_upgraded_restarted_and_taken_back(
    make_cluster, connect, tmp_path, releases, machine
):
    first, command, query, numbers = WORK[machine]
    former = [*unpacked(FORMER_COMMIT, releases), *twistd()]
    cluster = make_cluster(machine=machine, settings={"snapshot_entries": 50})
    files = {id: node.config_path.read_text() for id, node in cluster.nodes.items()}

    async def install(is_new):
        (cluster.directory / "app.py").write_text(NEW_CLASS if is_new else FORMER_CLASS)
        for id, node in cluster.nodes.items():
            setting = '[node]\nupgrades = "manual"' if is_new else "[node]"
            node.config_path.write_text(files[id].replace("[node]", setting, 1))
            await restarted(cluster, node, twistd() if is_new else former)
        await deferLater(cluster._reactor, 1.5)
        statuses = await cluster.statuses()
        assert {(each["version"], *each["diverged"]) for each in statuses.values()} == {
            (VERSION if is_new else "0.1.0",)
        }

    async def load():
        while running:
            await client.write(command(len(written)))
            written.append(len(written))
            await pause()

    (cluster.directory / "app.py").write_text(FORMER_CLASS)
    for node in cluster.nodes.values():
        node.program = former
    await cluster.start()
    client, written, running = connect(cluster, timeout_seconds=30.0), [], True
    if first:
        await client.write(first)
    loading = Deferred.fromCoroutine(load())
    await install(is_new=True)
    await install(is_new=True)
    await raft(cluster, "snapshot")
    assert "`raft upgrade finalize` makes the switch" in await raft(cluster, "status")
    await raft(cluster, "backup", tmp_path / "before")
    await install(is_new=False)
    await install(is_new=True)
    assert await raft(cluster, "upgrade", "finalize") == "The upgrade is final.\n"
    await deferLater(cluster._reactor, 2.5)
    running = False
    await loading
    assert numbers(await client.read(query)) == written != []
    statuses = await cluster.wait_until_equal()
    assert {(each["upgrade"], *each["diverged"]) for each in statuses.values()} == {("",)}

    await raft(cluster, "backup", tmp_path / "after")
    await cluster.stop()
    cluster = make_cluster(machine=machine)
    (cluster.directory / "app.py").write_text(FORMER_CLASS)
    for node in cluster.nodes.values():
        node.program = former
    await cluster.start()
    client = connect(cluster, timeout_seconds=30.0)
    with pytest.raises(BadBackup, match="it is of version"):
        await client.restore(str(tmp_path / "after"))
    await client.restore(str(tmp_path / "before"))
    restored = numbers(await client.read(query))
    assert restored == written[: len(restored)] != []
