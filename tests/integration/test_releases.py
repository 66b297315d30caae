"""Servers of an earlier release are upgraded one by one, while clients write."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.utils import getProcessOutput

from raft.client import RaftClient
from raft.coordination import Coordination
from raft.errors import BadConfiguration
from raft.testing.processes import ProcessCluster, twistd
from tests.integration.load import newcomer, pause, raft
from tests.integration.releases import (
    COMMIT,
    COMMIT_0_3,
    COMMIT_0_4,
    COMMIT_0_5,
    COMMIT_0_6,
    COMMIT_0_7,
    COMMIT_0_8,
    FROZEN_COMMIT,
    LAST_COMMIT,
    MACHINES,
    restarted,
    unpacked,
)
from tests.integration.releases import release as release
from tests.tiers import ci_and_deep

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]

COORDINATION_COMMIT = "f571513"
"""The release with version 1 of the coordination machine."""
RELEASES = [
    LAST_COMMIT,
    COMMIT_0_8,
    COMMIT_0_7,
    COMMIT_0_6,
    COMMIT_0_5,
    COMMIT_0_4,
    COMMIT_0_3,
    FROZEN_COMMIT,
    COMMIT,
]
COMPARED_SECONDS = 2.5
"""In that time all servers that can have compared their digests."""


@pytest.mark.parametrize("machine", MACHINES)
@pytest.mark.parametrize(
    ("release", "goes_back"),
    ci_and_deep([*((each, False) for each in RELEASES), (LAST_COMMIT, True)], 1, unpack=True),
    indirect=["release"],
)
@pytest_twisted.ensureDeferred
async def test_a_released_cluster_is_upgraded_under_writes(
    release: list[str],
    make_cluster: Callable[..., ProcessCluster],
    connect: Callable[..., RaftClient],
    machine: str,
    goes_back: bool,
) -> None:
    """sc-U1: each command takes effect once, and no server is taken for diverged."""
    first, command, query, numbers = MACHINES[machine]
    cluster = make_cluster(machine=machine, settings={"snapshot_entries": 50})
    for node in cluster.nodes.values():
        node.program = release
    await cluster.start()
    client = connect(cluster, timeout_seconds=20.0)
    await client.write(first)
    # There is no way back after the switch to a new machine version.
    for path in (node.config_path for node in cluster.nodes.values() if goes_back):
        path.write_text(path.read_text().replace("[node]\n", '[node]\nupgrades = "manual"\n'))
    written, running, began = 0, True, datetime.now(UTC)

    async def load() -> None:
        nonlocal written
        while running:
            await client.write(command(written))
            written += 1
            await pause()

    loading = Deferred.fromCoroutine(load())
    for program in [twistd(), release] if goes_back else [twistd()]:
        for node in cluster.nodes.values():
            await restarted(cluster, node, program)
            await deferLater(cluster._reactor, COMPARED_SECONDS)
            assert not loading.called
    while written <= 100:
        assert not loading.called
        await pause()
    running = False
    await loading
    assert numbers(await client.read(query)) == list(range(written))
    statuses = await cluster.statuses()
    assert {id: status and status["diverged"] for id, status in statuses.items()} == {
        id: {} for id in cluster.nodes
    }
    if machine == "sqlite":
        dated: Any = await client.write(["execute", "SELECT CURRENT_TIMESTAMP || 'Z'"])
        assert began < datetime.fromisoformat(dated["rows"][0][0]) <= datetime.now(UTC)


async def work(c: Coordination, number: int) -> None:
    """Use what differs between the versions of the coordination machine."""
    await c.schedule("once", at=datetime(2020, 1, 1, tzinfo=UTC), operation=["add", "runs", 1])
    taking = c.queue("q").get()
    await c.queue("q").put(number)
    async with c.lock("l") as hold, await taking as item:
        await c.commit([hold.proof], [["add", "sum", item.value], item.finish])
    await c.set("k", number, ttl=1)


@pytest.mark.deep
@pytest_twisted.ensureDeferred
async def test_the_coordination_machine_switches_once_all_nodes_are_upgraded(
    make_cluster: Callable[..., ProcessCluster],
    connect: Callable[..., RaftClient],
    tmp_path: Path,
    releases: Path,
) -> None:
    """No node is taken for diverged, and each release's clients work with the other's nodes."""
    released = unpacked(COORDINATION_COMMIT, releases)
    cluster = make_cluster(machine="coordination", settings={"snapshot_entries": 50})
    first, second, third = cluster.nodes.values()
    for node in cluster.nodes.values():
        node.program = [*released, *twistd()]
    await cluster.start()
    client = connect(cluster, timeout_seconds=20.0)
    c, rounds, running = Coordination(client, lease_seconds=60), 0, True

    async def load() -> None:
        nonlocal rounds
        while running:
            await work(c, rounds)
            rounds += 1
            await pause(5)

    async def is_upgraded() -> bool:
        statuses = await cluster.statuses()
        return all(status and status["machine_version"] == 2 for status in statuses.values())

    await c.schedule("beat", at=datetime.now(UTC), every=1, operation=["put", "beats", 1])
    held = await c.lock("held throughout").acquire()
    loading = Deferred.fromCoroutine(load())
    for upgraded, leader in ((third, second), (first, first)):
        await restarted(cluster, upgraded, twistd())
        if await cluster.wait_for_leader() != leader.id:
            await client.transfer_leadership(leader.id)
        await deferLater(cluster._reactor, COMPARED_SECONDS)
        with pytest.raises(BadConfiguration, match="upgrade"):
            await c.schedule("cron", cron="* * * * * *", operation=["put", "cron", 1])
    # The released code opens a snapshot that this release has written.
    assert (await client.status(first.id))["snapshot_index"]
    await restarted(cluster, first, second.program)
    for node in (first, second):
        await restarted(cluster, node, twistd())
    await cluster.until(is_upgraded, 20.0, "the machine does not switch", [first])
    await c.schedule("cron", cron="* * * * * *", operation=["put", "cron", 1])
    worker = [sys.executable, str(Path(__file__).with_name("released_worker.py"))]
    words = [*released[1:], *worker, *cluster.addresses]
    assert await getProcessOutput("env", words, os.environ, tmp_path) == b"[('told', 'job')]\n"
    assert (await c.queue("cron").get()).due
    killed = await cluster.wait_for_leader()
    cluster.kill(killed)
    killed_at, before, dates = datetime.now(UTC), rounds, []
    while rounds < max(before + 5, 15) or not dates or dates[-1] < killed_at:
        dates.append((await c.queue("beats").get()).due)
    running = False
    await loading
    assert dates == sorted(set(dates))
    assert await held.release()
    assert await c.counter("sum").get() == sum(range(rounds)) > 100
    await c.close()
    statuses = await cluster.statuses([id for id in cluster.nodes if id != killed])
    assert [status and status["diverged"] for status in statuses.values()] == [{}] * 2


@pytest.mark.parametrize(
    "release", ci_and_deep([COMMIT_0_5, COMMIT_0_4, FROZEN_COMMIT, COMMIT], 1), indirect=True
)
@pytest_twisted.ensureDeferred
async def test_a_released_node_joins_unless_it_runs_another_machine(release, make_cluster, connect):
    """M12: the evidence is the digest, which released nodes send too."""
    cluster = make_cluster(size=1, machine="stack")
    await cluster.start()
    client = connect(cluster, timeout_seconds=20.0)
    await client.write(["put", 1])
    wrong, right = newcomer(cluster, "node2"), newcomer(cluster, "node3")
    wrong.config_path.write_text(wrong.config_path.read_text().replace('"stack"', '"echo"'))
    for node in (wrong, right):
        node.program = release
        node.start()
    join = ("join", "-e", cluster.node("node1").address, "--config")
    # The first release has no digests, so it joins as soon as it has stored the log.
    if COMMIT not in release[1]:
        assert "another state machine" in await raft(*join, str(wrong.config_path), fails=True)
    assert await raft(*join, str(right.config_path)) == "node3 is a voter of the cluster.\n"
    await client.write(["put", 2])
