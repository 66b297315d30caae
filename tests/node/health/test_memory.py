"""The quota on real nodes: who sets it, who warns of it, and a node without memory."""

from __future__ import annotations

import resource
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from raft.errors import CommandError, NodeFailed, RaftError
from raft.machines.kv import KeyValueStore
from raft.node import self_check
from raft.node.bounds import Bounds
from raft.node.health.memory import MIB, automatic_quota
from raft.ops.metrics import Metrics
from raft.ops.process_usage import memory_limit_bytes, unused_bytes
from raft.testing.processes import ProcessCluster
from tests.node.running import Nodes, outcome, until


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    monkeypatch.setattr(self_check, "CHECK_SECONDS", 0.05)
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


def kinds(node: Any) -> set[str]:
    return {each["kind"] for each in node.status()["problems"]}


def quotas(nodes: Nodes) -> set[int | None]:
    return {node.status()["quota_bytes"] for node in nodes.all.values()}


@pytest.mark.parametrize(
    ("limit", "inherited", "quota"), [(4352, 0, 2048), (300, 0, 37), (4352, 4000, 5000), (1, 0, 1)]
)
def test_the_automatic_quota_leaves_room(limit: int, inherited: int, quota: int) -> None:
    assert automatic_quota(limit * MIB, inherited * MIB) == quota * MIB


@pytest.mark.parametrize(
    ("groups", "files"),
    [
        ("0::/a/b\n", {"a/b/memory.max": "max\n", "a/memory.max": "5000\n"}),
        ("0::/a\n", {"a/memory.max": "9000\n", "a/memory.high": "5000\n"}),
        ("0::/a\n", {"a/memory.max": "5000\n", "a/memory.high": "max\n"}),
        ("0::/\n", {"memory.max": "5000\n"}),
        ("7:cpu:/x\n4:memory:/outside/a\n", {"memory/memory.limit_in_bytes": "5000\n"}),
        (
            "4:memory:/hidden/a\n",
            {
                "memory/memory.limit_in_bytes": f"{1 << 62}\n",
                "memory/memory.stat": "cache 0\nhierarchical_memory_limit 5000\nrss 1\n",
            },
        ),
    ],
)
def test_the_limit_of_a_cgroup_counts(tmp_path: Path, groups: str, files: dict[str, str]) -> None:
    assert memory_limit_bytes(tmp_path) > 5000
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (texts | {"proc/self/cgroup": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert memory_limit_bytes(tmp_path) == 5000


@pytest.mark.parametrize(
    ("groups", "files"),
    [
        (
            "0::/\n",
            {"memory.max": "5000", "memory.current": "4000", "memory.stat": "inactive_file 300"},
        ),
        (
            "4:memory:/\n",
            {
                "memory/memory.limit_in_bytes": "5000",
                "memory/memory.usage_in_bytes": "4000",
                "memory/memory.stat": "total_active_file 100\ntotal_inactive_file 200",
            },
        ),
    ],
)
def test_the_other_processes_of_a_cgroup_leave_less_for_a_child(
    tmp_path: Path, groups: str, files: dict[str, str]
) -> None:
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (texts | {"proc/self/cgroup": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert unused_bytes(tmp_path) == 1300


def test_a_limit_of_the_process_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = {resource.RLIMIT_DATA: 7000, resource.RLIMIT_AS: resource.RLIM_INFINITY}
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (limits[kind], limits[kind]))
    assert memory_limit_bytes() == 7000


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_the_smallest_quota_warns_refuses_and_can_be_raised(
    nodes: Nodes, logged_texts: list[str]
) -> None:
    await nodes.found("abc", bounds=Bounds(quota_bytes=500_000))
    leader = await nodes.leader()
    small = nodes.others(leader)[0]

    async def restart(quota_bytes: int) -> None:
        node = nodes.all[small.id]
        ports = nodes.fixed(node)
        await node.stopService()
        nodes.start(small.id, bounds=Bounds(quota_bytes=quota_bytes), **ports)

    await restart(100_000)
    await until(lambda: quotas(nodes) == {100_000})
    await leader.write_once(["set", "a", bytes(80_000)])
    await until(lambda: all("quota" in kinds(node) for node in nodes.all.values()))
    await until(lambda: any("The state is nearing" in text for text in logged_texts))
    assert b"\nraft_quota_bytes 100000.0\n" in Metrics(leader).page()
    refusal = await outcome(leader.write_once(["set", "b", bytes(80_000)]))
    assert (type(refusal), refusal.reason) == (CommandError, "full")
    await restart(0)
    await until(lambda: quotas(nodes) == {500_000})
    await leader.write_once(["set", "b", bytes(80_000)])
    assert "quota" not in kinds(leader)


class Earlier(KeyValueStore):
    """The store of a release without versions."""


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_store_that_is_larger_than_its_share_still_grows_after_the_upgrade(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (8 * MIB, 8 * MIB))
    old, new = nodes.start("a", Earlier()), nodes.start("b")
    await old.set_configuration([nodes.member(old), nodes.member(new)], 8.0)
    await old.write_once(["set", "large", bytes(2 * MIB)])
    assert quotas(nodes) == {None}
    ports = nodes.fixed(old)
    await old.stopService()
    nodes.start("a", **ports)
    await until(lambda: None not in quotas(nodes))
    leader = await nodes.leader()
    await leader.write_once(["set", "more", bytes(MIB // 4)])
    assert (await outcome(leader.write_once(["set", "much", bytes(MIB)]))).reason == "full"
    if Path("/proc/self/statm").exists():
        await until(lambda: "low-memory" in kinds(leader))


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_node_that_runs_out_of_memory_says_so(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    (node,) = await nodes.found("a")
    monkeypatch.setattr(type(node.components.storage), "save", lambda *_, **__: bytes(1 << 60))
    await outcome(node.write(["set", "k", 1]))
    assert isinstance(await node.ended, NodeFailed)
    assert "out of memory" in str(node.failure)


@pytest.mark.integration
@pytest.mark.slow
@pytest.mark.deadline(60)
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces RLIMIT_DATA")
@pytest_twisted.ensureDeferred
async def test_a_process_that_runs_out_of_memory_ends_and_says_why(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, 1, settings={"quota_bytes": 1 << 40})
    (node,), client = cluster.nodes.values(), cluster.client()
    try:
        await cluster.start()
        lines = Path(f"/proc/{node.process.pid}/status").read_text()
        limit = (int(lines.partition("VmData:")[2].split()[0]) << 10) + 20 * MIB
        resource.prlimit(node.process.pid, resource.RLIMIT_DATA, (limit, limit))
        for number in range(200):
            if isinstance(
                await outcome(client.write(["set", str(number), bytes(MIB)], 1)), RaftError
            ):
                break
        await until(lambda: not node.running, 20)
        assert node.exit_code == 1
        assert "out of memory" in node.log.partition("The node is exiting")[2]
    finally:
        await client.close()
        await cluster.stop()
