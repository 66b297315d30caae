"""Reports between real nodes, and a leader with a slow disk. Checks come ten times a second."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from msgspec.structs import replace
from twisted.internet.defer import gatherResults

from raft.core.server import Options
from raft.node import self_check
from raft.ops.metrics import Metrics
from raft.storage.wal.writer import LogWriter
from tests.node.running import Nodes, outcome, until

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120)]

CALM = {"options": Options(election_timeout_seconds=1.0), "slow_reactor_seconds": 0}


@pytest_twisted.async_yield_fixture
async def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Nodes]:
    monkeypatch.setattr(self_check, "CHECK_SECONDS", 0.1)
    made = Nodes(tmp_path)
    yield made
    await made.stop()


@pytest.fixture
def delays(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> dict[str, float]:
    """How long each frame takes on the disk of a node."""
    found: dict[str, float] = {}
    write = LogWriter._write_frame

    def slowly(writer: LogWriter, *given: Any) -> int:
        begun = time.monotonic()
        while time.monotonic() < begun + found.get(Path(writer.directory).name, 0):
            time.sleep(0.01)
        return write(writer, *given)

    monkeypatch.setattr(LogWriter, "_write_frame", slowly)
    return found


def seen(node: Any) -> set[tuple[str, str]]:
    return {(each["kind"], each["node"]) for each in node.status()["problems"]}


async def write_until(nodes: Nodes, true: Any) -> None:
    while not true():
        await outcome((await nodes.leader()).write(["set", "a", 1]))
        await until(lambda end=time.monotonic() + 0.005: time.monotonic() > end)  # noqa: B008


async def test_a_slow_disk_costs_the_lead_once_another_node_is_well(
    nodes: Nodes, delays: dict[str, float], logged_texts: list[str]
) -> None:
    """sc-E18."""
    await nodes.found(slow_disk_seconds=0.05, **CALM)
    leader = await nodes.leader()
    slow, well = nodes.others(leader)
    delays.update(dict.fromkeys("abc", 0.08))
    await write_until(nodes, lambda: seen(slow) >= {("slow-disk", id) for id in "abc"})
    assert not any("is transferring the leadership" in text for text in logged_texts)
    del delays[well.id]
    await write_until(nodes, lambda: leader.status()["handover_reason"])
    assert any(
        f"is transferring the leadership to {well.id}: an fsync of its disk" in text
        for text in logged_texts
    )
    assert b'raft_handovers_total{reason="slow-disk"} 1.0' in Metrics(leader).page()
    delays.clear()


async def test_a_disk_that_hangs_is_named_and_its_node_is_seen_to_fall_behind(
    nodes: Nodes, delays: dict[str, float], logged_texts: list[str]
) -> None:
    """sc-E18: with a threshold of 0 nothing is handed over, and the leader steps down."""
    await nodes.found(slow_disk_seconds=0, **CALM)
    leader = await nodes.leader()
    delays[leader.id] = 100
    try:
        await write_until(nodes, lambda: leader.status()["handover_reason"])
        assert leader.status()["handovers"] == {"hung-disk": 1, "slow-disk": 0, "slow-reactor": 0}
        assert any(
            "has stepped down as leader: its disk has saved nothing" in text
            for text in logged_texts
        )
        await until(lambda: all(("behind", leader.id) in seen(n) for n in nodes.others(leader)), 30)
    finally:
        delays.clear()
    await until(lambda: not seen(leader) and not leader.unready(), 30)


async def test_a_member_without_reports_gets_none_and_is_not_missed(nodes: Nodes) -> None:
    new, other, old = (nodes.start(id, reports=id != "c", **CALM) for id in "abc")
    await new.set_configuration([nodes.member(each) for each in (new, other, old)], 30)
    goal = new.components.self_check.reports.ticks + 10
    await until(lambda: new.components.self_check.reports.ticks > goal and not seen(new))
    assert [each["log_bytes"] is None for each in new.status()["members"]] == [False, False, True]
    assert old.components.self_check.reports.newest == {}
    new.components.self_check.reports.heard("b", b"\xc1")
    assert new.status()["members"][1]["log_bytes"] is None


@pytest.mark.parametrize("ids", ["a", "abc"])
async def test_a_stop_answers_the_writes_that_are_under_way(
    nodes: Nodes, delays: dict[str, float], ids: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raft.node.service.STOP_SECONDS", 30)
    await nodes.found(ids, **CALM)
    leader = await nodes.leader()
    delays.update(dict.fromkeys(ids, 0.05))
    last = leader.context.server.log.last_index
    writes = gatherResults([outcome_of(leader.write(["cas", str(n), None, n])) for n in range(9)])
    await until(lambda: leader.context.server.log.last_index >= last + 9)
    await leader.stopService()
    assert await writes == 9 * [True]
    delays.clear()
    monkeypatch.undo()


def outcome_of(written: Any) -> Any:
    return written.addErrback(lambda failure: failure.value)


async def test_a_report_from_before_an_upgrade_makes_no_successor(nodes: Nodes) -> None:
    await nodes.found(**CALM)
    leader = await nodes.leader()
    reports, choose = (
        leader.components.self_check.reports,
        leader.components.self_check.slow_leader._transfer_target,
    )
    await until(lambda: choose(1))
    for id, report in reports.newest.items():
        reports.newest[id] = replace(report, last_applied=None)
    assert choose(1) is None
