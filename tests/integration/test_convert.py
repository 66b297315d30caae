"""`raft convert` loses no write that real nodes of txraft 0.10 have acknowledged."""

import os
import shutil
from contextlib import suppress
from itertools import count

import pytest
import pytest_twisted
from twisted.internet.defer import DeferredList

from raft.errors import RaftError, Timeout
from raft.security.keys import NO_KEYS, Keyring
from raft.storage.repair.inspection import stopped_log
from raft.testing.processes import twistd
from tests.compat.former.kills import killed_at
from tests.integration.load import raft
from tests.integration.releases import COMMIT_0_10, MACHINES, cluster_of, install
from tests.integration.releases import lenient_clients as lenient_clients
from tests.integration.releases import release as release
from tests.replay.data import typed
from tests.tiers import ci_and_deep

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.deadline(280),
    pytest.mark.parametrize("release", [COMMIT_0_10], indirect=True),
    pytest.mark.usefixtures("lenient_clients"),
]

CONVERT = "convert", "--allow-unverified", "--machine", MACHINES["Durable"].name
command, QUERY = MACHINES["Durable"].command, MACHINES["Durable"].query


async def with_different_tails(cluster, connect):
    """Kill the nodes so that all logs differ, and return the acknowledged numbers.

    The first leader has the longest log, which ends with entries that the next one has replaced.
    """

    async def write_in_vain(client, numbers):
        writes = [client.write(command(each), timeout=1.0) for each in numbers]
        assert not any(is_done for is_done, _ in await DeferredList(writes, consumeErrors=True))
        with suppress(RaftError):
            await client.close()

    await cluster.start()
    client = connect(cluster, timeout_seconds=30.0)
    for number in range(30):
        await client.write(command(number))
    deposed = await cluster.wait_for_leader()
    others = [id for id in cluster.nodes if id != deposed]
    for id in others:
        cluster.kill(id)
    await write_in_vain(client, range(100, 150))
    cluster.kill(deposed)
    for id in others:
        cluster.node(id).start()
    client = connect(cluster, timeout_seconds=30.0)
    for number in range(30, 35):
        await client.write(command(number))
    others.remove(await cluster.wait_for_leader())
    cluster.kill(*others)
    await write_in_vain(client, [200])
    cluster.destroy()
    return [*range(35)]


def summaries(cluster, keys=NO_KEYS):
    found = []
    for node in cluster.nodes.values():
        with stopped_log(str(node.data_directory), keys, converts=True) as log:
            found.append(log.summary)
    return found


async def numbers_of(cluster, connect):
    """Start all nodes as `Durable`, and return the numbers but that of the undecided write."""
    install(cluster.nodes.values(), twistd(), "Durable")
    await cluster.start()
    client = connect(cluster, timeout_seconds=30.0)
    await client.write(command(200))
    await cluster.wait_until_equal()
    found = await client.read(QUERY)
    await client.close()
    return [each for each in found if each != 200]


@pytest.mark.parametrize("is_encrypted", ci_and_deep([True, False], 1))
@pytest_twisted.ensureDeferred
async def test_nodes_that_were_killed_with_different_tails_are_converted(
    release, make_cluster, connect, monkeypatch, is_encrypted
):
    cluster = cluster_of(make_cluster, "Coordinated", settings={"snapshot_entries": 20})
    monkeypatch.chdir(cluster.directory)
    keys = {id: os.urandom(32) for id in cluster.nodes if is_encrypted}
    for id, key in keys.items():
        (cluster.directory / id).touch(0o600)
        (cluster.directory / id).write_text(key.hex())
        with cluster.node(id).config_path.open("a") as file:
            file.write(f'[encryption]\nkey_file = "{id}"\n')
    words = [*CONVERT, *(f"--encryption-keys={id}" for id in keys)]
    words += [str(each.data_directory) for each in cluster.nodes.values()]
    install(cluster.nodes.values(), release, "Coordinated")
    await cluster.start()
    assert "stop that node first" in await raft(*words, fails=True)
    acknowledged = await with_different_tails(cluster, connect)
    logs = summaries(cluster, Keyring(tuple(keys.values())))
    assert len({each.reached for each in logs}) == 3
    assert max(logs, key=lambda it: it.last_index) != max(logs, key=lambda it: it.reached)
    await raft(*words)
    assert await numbers_of(cluster, connect) == acknowledged


@pytest.mark.deep
@pytest_twisted.ensureDeferred
async def test_a_class_that_has_switched_under_0_10_needs_no_conversion(
    release, make_cluster, connect
):
    async def has_switched():
        return all(it and not it["takeover"] for it in (await cluster.statuses()).values())

    cluster = cluster_of(make_cluster, "Coordinated")
    client = connect(cluster, timeout_seconds=30.0)
    for number, kind in enumerate(["Coordinated", "Durable"]):
        install(cluster.nodes.values(), release, kind)
        await cluster.start()
        await client.write(command(number))
        await cluster.until(has_switched, 30.0, "the class has not switched")
        await cluster.stop()
    await client.close()
    assert "the snapshot at entry" in await raft(
        "replay", "-c", str(cluster.node("node1").config_path)
    )
    assert await numbers_of(cluster, connect) == [0, 1]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("is_released", "kind", "states_with_leader"),
    [(False, "Durable", 2), (True, "Coordinated", 2), (True, "Durable", 4)],
)
@pytest_twisted.ensureDeferred
async def test_nodes_that_start_after_a_killed_conversion_lose_no_write(
    release, make_cluster, connect, monkeypatch, tmp_path, is_released, kind, states_with_leader
):
    settings = {"snapshot_entries": 20, "segment_bytes": 1 << 16}
    cluster = cluster_of(make_cluster, "Coordinated", settings=settings)
    monkeypatch.chdir(cluster.directory)
    monkeypatch.syspath_prepend(cluster.directory)
    install(cluster.nodes.values(), release, "Coordinated")
    before, seen, led = await with_different_tails(cluster, connect), set(), 0
    directories = [each.data_directory for each in cluster.nodes.values()]
    for each in directories:
        shutil.copytree(each, tmp_path / each.name)
    for number in count():
        for each in directories:
            shutil.rmtree(each)
            shutil.copytree(tmp_path / each.name, each)
        if not killed_at(number, lambda: typed(*CONVERT, *directories)):
            break
        state = tuple((it.identity, it.hard_state, it.reached) for it in summaries(cluster))
        if state in seen:
            continue
        seen.add(state)
        install(cluster.nodes.values(), release if is_released else twistd(), kind)
        acknowledged = [*before]
        # The wait ends as soon as a majority has refused to start.
        with suppress(Timeout):
            await cluster.start()
            client = connect(cluster, timeout_seconds=30.0)
            await client.write(command(35))
            acknowledged, led = [*before, 35], led + 1
            await client.close()
        cluster.destroy()
        assert typed(*CONVERT, *directories).code == 0
        assert await numbers_of(cluster, connect) == acknowledged
        cluster.destroy()
    # Each of the three directories passes through four steps.
    assert (len(seen), led) == (1 + 3 * 4, states_with_leader)
