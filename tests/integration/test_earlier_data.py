"""The directories and backups of every release open, take writes, restart and restore."""

import json
import sys
from contextlib import suppress

import pytest
import pytest_twisted
from twisted.internet.utils import getProcessOutputAndValue

from raft.errors import BadBackup, CommandError
from raft.testing.processes import twistd
from tests.integration.load import raft
from tests.integration.releases import MACHINES, RELEASES, cluster_of, install
from tests.integration.releases import release as release

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(180)]

SINCE = {
    "coordination": "0.1-coordination",
    "Replicated": "0.1-classes",
    "Coordinated": "0.2",
    "Durable": "0.3",
}
WITHOUT_FORMER = [*RELEASES][[*RELEASES].index("0.11") :]
CASES = [
    pytest.param(commit, kind, id=f"{name}-{kind}")
    for at, (name, commit) in enumerate(RELEASES.items())
    for kind in MACHINES
    if kind not in SINCE or SINCE[kind] in [*RELEASES][: at + 1]
    if name not in WITHOUT_FORMER or kind not in ("Replicated", "Coordinated")
]
WRITER = """
import json, sys
from twisted.internet.defer import Deferred
from twisted.internet.task import react
from raft.client import RaftClient

async def main(reactor, addresses, steps):
    client = RaftClient(addresses, reactor=reactor, timeout_seconds=60)
    for step in steps:
        await (client.backup(step) if isinstance(step, str) else client.write(step))
    if steps:
        return
    nodes, ends = [RaftClient([each], reactor=reactor) for each in addresses], ()
    while len(ends) != 1:
        found = [await each.status() for each in nodes]
        ends = {each[key] for each in found for key in ("last_index", "last_applied")}

react(lambda reactor: Deferred.fromCoroutine(main(reactor, *json.loads(sys.argv[1]))))
"""
"""It runs with the earlier release, whose nodes the present client refuses.

Without steps, it waits until all nodes have applied the whole log.
"""


async def write_with(release, cluster, steps):
    words = [release[1], sys.executable, "-c", WRITER, json.dumps([cluster.addresses, steps])]
    out, err, code = await getProcessOutputAndValue("env", words, None, cluster.directory)
    assert code == 0, (out, err, cluster.node("node1").log)


@pytest.mark.deep
@pytest.mark.parametrize(("release", "kind"), CASES, indirect=["release"])
@pytest_twisted.ensureDeferred
async def test_the_data_of_a_release_is_whole(release, kind, make_cluster, connect, monkeypatch):
    async def check(expected):
        """Check the numbers, add one, and check them again after all nodes were killed."""

        async def read():
            with suppress(CommandError):  # Coordination pauses after a restore.
                return machine.numbers(await client.read(machine.query))

        client = connect(cluster, timeout_seconds=30.0)
        assert await cluster.until(read, 30.0, "the query is refused") == expected
        await client.write(machine.command(99))
        await cluster.wait_until_equal()
        cluster.destroy()
        await cluster.start()
        for status in (await cluster.wait_until_equal()).values():
            assert (status["diverged"], status["failure"]) == ({}, "")
        assert machine.numbers(await client.read(machine.query)) == [*expected, 99]

    machine = MACHINES[kind]
    cluster = cluster_of(make_cluster, kind, settings={"snapshot_entries": 20})
    monkeypatch.chdir(cluster.directory)
    nodes, commands = cluster.nodes.values(), [*map(machine.command, range(35))]
    # The first releases do not look for a module beside the node's file.
    install(nodes, [release[0], f"{release[1]}:{cluster.directory}", *release[2:]], kind)
    cluster.start_processes()
    await write_with(release, cluster, [*machine.first, *commands[:30], "backup", *commands[30:]])
    is_former = kind in ("Replicated", "Coordinated")
    convert = "convert", "--machine", MACHINES["Durable"].name
    if is_former and RELEASES["0.1-classes"] not in release[1]:
        await write_with(release, cluster, [])
        await cluster.stop()
    else:
        cluster.destroy()
        convert += ("--allow-unverified",)
    install(nodes, twistd(), "Durable" if is_former else kind)
    if is_former:
        await raft(*convert, *(str(each.data_directory) for each in nodes))
    await cluster.start()
    await check([*range(35)])

    admin, backup = connect(cluster, timeout_seconds=30.0), "backup"
    if is_former and RELEASES["0.1-classes"] in release[1]:
        with pytest.raises(BadBackup, match="raft convert --backup"):
            await admin.restore(backup, replace=True)
        await raft(*convert, "--backup", backup, backup := "converted")
    await admin.restore(backup, replace=True)
    await check([*range(30)])
