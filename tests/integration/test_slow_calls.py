"""A state machine that blocks its process for several election timeouts costs no leader."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from raft.coordination import Coordination
from raft.testing.processes import ProcessCluster, twistd
from tests.integration.test_releases import COMMIT, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]

TIMINGS = {"election_timeout": 0.5}
SLOW_SECONDS = 1.5
"""Longer than the longest election timeout."""
SECONDS = 60.0


@pytest.fixture(autouse=True)
def _the_machines_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent), prepend=os.pathsep)


async def term(cluster: ProcessCluster) -> int:
    statuses: list[Any] = [await cluster.status(id, SECONDS) for id in cluster.running]
    return max(status["term"] for status in statuses)


async def test_slow_calls_cost_neither_the_leader_nor_a_lease(make_cluster, connect) -> None:
    cluster = make_cluster(machine="busy_machines:Slow", settings=TIMINGS, tls=True)
    await cluster.start()
    client = connect(cluster, timeout_seconds=SECONDS)
    coordination = Coordination(client)
    lease = coordination.lease(2.0)
    await lease.open()
    before = await term(cluster)
    await client.write(["slow", SLOW_SECONDS, "command"])
    await client.read(["slow", SLOW_SECONDS, "query"])
    for _ in range(4):
        await lease.renewed
    assert await term(cluster) == before
    for node in cluster.nodes.values():
        assert "apply() of the state machine took" in node.log
    await coordination.close()


async def test_a_stuck_leader_is_named_and_replaced_after_the_bound(make_cluster, connect) -> None:
    cluster = make_cluster(machine="busy_machines:Slow", settings={"busy_timeout": 2.5})
    leader = await cluster.start()
    other = next(id for id in cluster.nodes if id != leader)

    async def row() -> Any:
        status = await cluster.status(other, SECONDS)
        return next(each for each in status["members"] if each["id"] == leader)

    async def has_reported() -> bool:
        return (await row())["uptime_seconds"] is not None

    async def running_call() -> Any:
        call = (await row())["slow_call"]
        return call if call and call["is_running"] else None

    await cluster.until(has_reported, SECONDS, "the leader sends no report")
    written = connect(cluster, timeout_seconds=SECONDS).write(["slow", 3600, "for ever", leader])
    call = await cluster.until(running_call, SECONDS, "the call is not shown")
    await cluster.wait_for_leader(SECONDS, other_than=leader)
    await written
    assert f"at index {call['index']}, which is longer than" in cluster.node(leader).log


async def test_the_restore_of_a_state_on_disk_costs_no_leader(make_cluster, connect) -> None:
    settings = TIMINGS | {"trailing_bytes": 0}
    cluster = make_cluster(machine="busy_machines:SlowToRestore", settings=settings)
    leader = await cluster.start()
    behind, other = (id for id in cluster.nodes if id != leader)
    client = connect(cluster, timeout_seconds=SECONDS)
    await cluster.wait_until_equal()
    cluster.kill(behind)
    await client.write(["execute", "CREATE TABLE t (a)"])
    await client.backup(str(cluster.directory / "backup"))
    before = await term(cluster)
    cluster.node(behind).start()

    async def restores() -> bool:
        return (cluster.directory / f"{behind}.work").exists()

    await cluster.until(restores, SECONDS, "no snapshot is restored")
    # The leader's quorum now depends on the node that restores.
    cluster.kill(other)
    await client.write(["execute", "INSERT INTO t VALUES (1)"])
    assert await term(cluster) == before
    assert "restore() of the state machine took" in cluster.node(behind).log


async def test_a_peer_of_the_first_release_takes_keepalives(make_cluster, connect, tmp_path):
    (tmp_path / "slow_on_one.py").write_text(
        "from raft.machines.echo import Echo\n"
        "class Machine(Echo):\n"
        "    def apply(self, command, context):\n"
        "        import sys, time\n"
        "        time.sleep(command if 'node1' in sys.argv[-1] else 0)\n"
    )
    os.environ["PYTHONPATH"] += f"{os.pathsep}{tmp_path}"
    cluster = make_cluster(size=2, machine="slow_on_one:Machine", settings=TIMINGS)
    old = cluster.node("node2")
    old.program = [*unpacked(COMMIT, tmp_path), *twistd()]
    await cluster.start()
    client = connect(cluster, timeout_seconds=SECONDS)
    for leader in cluster.nodes:
        if (await client.leader())[0] != leader:
            await client.transfer_leadership(leader)
        await client.write(0)
        before = await term(cluster)
        for seconds in (SLOW_SECONDS, 0, 0):
            await client.write(seconds)
        assert await term(cluster) == before
    assert "malformed" not in old.log
