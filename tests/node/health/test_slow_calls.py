"""Slow calls into the state machines of real nodes that share one reactor."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from zope.interface import alsoProvides, implementer

import raft
from raft.core.messages import KeepAlive
from raft.core.server import Options
from raft.machines.kv import KeyValueStore
from raft.node import self_check
from raft.node.health import slowness
from raft.node.service import RaftService
from raft.node.turn import ticks
from raft.node.watchdog.calls import Call
from raft.ops.chronicle import Chronicle
from raft.ops.metrics import Metrics
from tests.node.running import Nodes, until
from tests.security.secured import SecuredNodes

pytestmark = [pytest.mark.integration, pytest.mark.deadline(60)]

QUICK = Options(heartbeat_seconds=0.01, election_timeout_seconds=0.05)


@implementer(raft.ITimedStateMachine, raft.IWaitingStateMachine, raft.IPreparingStateMachine)
class Hooked(KeyValueStore):
    """Calls the hook of a method once, in the next call of that method."""

    def __init__(self) -> None:
        super().__init__()
        self.hooks: dict[str, Callable[[], object]] = {}
        self.wants = False

    def _hook(self, method: str) -> None:
        self.hooks.pop(method, bool)()

    def apply(self, command: Any, context: Any) -> Any:
        self._hook("apply")
        return super().apply(command, context)

    def query(self, query: Any) -> Any:
        self._hook("query")
        return super().query(query)

    def prepare(self, query: Any, may_work: bool) -> bool:
        self._hook("prepare")
        return True

    def snapshot(self) -> Iterator[bytes]:
        self._hook("snapshot")
        return self._chunks(super().snapshot())

    def _chunks(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        self._hook("chunk")
        yield from chunks

    def wants_tick(self, time: float, date: float) -> bool:
        self._hook("wants_tick")
        return self.wants

    def tick(self, date: float) -> Any:
        self._hook("tick")
        self.wants = False
        return ["set", "ticked", True]

    def awaits(self, query: Any) -> list[str]:
        self._hook("awaits")
        return []

    def changed(self) -> None:
        self._hook("changed")

    def role_of(self, command: Any) -> str:
        self._hook("role_of")
        return "writer"


@pytest_twisted.async_yield_fixture
async def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[SecuredNodes]:
    monkeypatch.setattr(self_check, "CHECK_SECONDS", 0.02)
    monkeypatch.setattr(ticks, "GRACE_SECONDS", 0.02)
    made = SecuredNodes(tmp_path)
    yield made
    await made.stop()


async def alone(nodes: Nodes, id: str = "z", **changes: Any) -> RaftService:
    node = nodes.start(id, Hooked(), **{"options": QUICK, **changes})
    await node.set_configuration([nodes.member(node)], 30)
    return await nodes.leader(id)


def spy_on_looks(node: RaftService) -> list[Call]:
    """Return a list of the calls that the watchdog's thread shows to the watchers of `node`."""
    seen: list[Call] = []

    class Spy:
        interval_seconds = 1.0

        def call_lasts(self, call: Call) -> bool:
            return bool(seen.append(call))

        def call_ended(self, call: Call) -> None:
            pass

    spy, watchdog = Spy(), node.components.machine_calls.watchdog
    watchdog.add(spy)
    node.ended.addCallback(lambda _: watchdog.remove(spy))
    return seen


def block_until(true: Callable[[], object]) -> None:
    deadline = time.monotonic() + 10
    while not true() and time.monotonic() < deadline:
        time.sleep(0.002)


async def test_the_watchdog_sees_every_kind_of_call(nodes: SecuredNodes) -> None:
    node = await alone(nodes)
    machine, seen, client = node.replica.machine, spy_on_looks(node), nodes.client("writer/x")
    names = {"prepare": "query", "chunk": "snapshot"}
    found: dict[str, str] = {}

    def hook(name: str) -> None:
        seen.clear()
        block_until(lambda: seen)
        found[name] = seen[-1].method

    hooked = [each for each in vars(Hooked) if each[0] != "_"] + ["chunk"]
    machine.hooks = {name: lambda name=name: hook(name) for name in hooked}
    machine.wants = True
    await client.write(["set", "a", 1])
    await client.wait(["get", "a"])
    await node.take_snapshot()
    await until(lambda: not machine.hooks)
    assert found == {name: names.get(name, name) for name in hooked}


async def test_a_slow_call_is_named_by_log_status_metrics_and_page(
    nodes: SecuredNodes, logged_texts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raft.ops.problems.calls.SLOW_CALL_SECONDS", 0.2)
    node = await alone(nodes, options=Options(election_timeout_seconds=0.4))
    node.replica.machine.hooks["apply"] = lambda: time.sleep(0.25)
    await node.write(["set", "a", 1])
    call = node.status()["slow_call"]
    assert (call["method"], call["index"]) == ("apply", node.replica.last_applied)
    assert call["seconds"] >= 0.25
    seconds = node.components.health.slow_calls.longest_seconds
    line = f"apply() of the state machine took {seconds:.2f} s at index"
    assert any(f"{line} {call['index']}" in text for text in logged_texts)
    page = Metrics(node).page().decode()
    assert f'raft_last_slow_call_index{{method="apply"}} {call["index"]}.0' in page
    assert f'raft_last_slow_call_seconds{{method="apply"}} {call["seconds"]}' in page
    await until(lambda: "slow-call" in [each["kind"] for each in node.status()["problems"]])
    chronicle, named = (
        Chronicle(0.0),
        f"apply() took {call['seconds']:.2f} s at index {call['index']}",
    )
    events = chronicle.take(node.status(), 1.0) + chronicle.take(node.status(), 2.0)
    assert sum(named in event["text"] for event in events) == 1
    assert any(named in each["effect"] for each in chronicle.state["problems"])
    monkeypatch.setattr("raft.node.health.slow_calls.RECENT_SECONDS", 0.0)
    await until(lambda: node.status()["members"][0]["slow_call"] is None)


async def test_the_slow_restore_of_a_backup_is_not_called_an_apply(
    nodes: SecuredNodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await alone(nodes, options=Options(election_timeout_seconds=0.4))
    await node.backup(path := str(tmp_path / "backup"))
    taking = node.replica.transfer.taking_backup
    monkeypatch.setattr(
        type(node.replica.transfer), "taking_backup", lambda _, *it: time.sleep(0.25) or taking(*it)
    )
    await node.restore(path, replace=True)
    assert node.status()["slow_call"]["method"] == "restore"


async def test_a_call_past_the_bound_is_logged_before_it_returns(
    nodes: SecuredNodes, logged_texts: list[str], logged_errors: Any
) -> None:
    node = await alone(nodes, options=Options(0.01, 0.05, busy_timeout_seconds=0.05))
    logged: list[str] = []

    def hang() -> None:
        block_until(lambda: any("timings.busy_timeout" in text for text in logged_texts))
        time.sleep(0.02)
        logged.extend(text for text in logged_texts if "timings.busy_timeout" in text)

    node.replica.machine.hooks["query"] = hang
    await node.read(["get", "a"])
    (line,) = logged
    assert "z: query() of the state machine has run for" in line


async def test_the_bound_counts_from_the_last_progress(
    nodes: SecuredNodes, logged_texts: list[str], logged_errors: Any
) -> None:
    node = await alone(nodes, options=Options(0.01, 0.05, busy_timeout_seconds=5))
    machine, seen = node.replica.machine, spy_on_looks(node)
    alsoProvides(machine, raft.IProgressingStateMachine)
    machine.progress, lines = 0, []
    ahead, clock, lock = (
        [0.0],
        node.components.machine_calls.clock,
        node.components.machine_calls.watchdog.lock,
    )
    node.components.machine_calls.clock = lambda: clock() + ahead[0]

    def work() -> None:
        for steps in (0, 1, 1, 1, 0):
            with lock:
                ahead[0] += 6 * bool(seen)
                machine.progress += steps
                node.components.health.slow_calls._sent_at, count = 0.0, len(seen)
            block_until(lambda count=count: len(seen) > count + 5)
            lines.append(sum("timings.busy_timeout" in text for text in logged_texts))

    machine.hooks["query"] = work
    await node.read(["get", "a"])
    assert lines == [0, 0, 0, 0, 1]
    assert node.components.machine_calls.watchdog.progress_seconds == 0


async def test_all_nodes_of_a_reactor_send_keepalives_during_the_call_of_one(
    nodes: SecuredNodes,
) -> None:
    await nodes.found("ab")
    leader = await nodes.leader()
    (follower,) = nodes.others(leader)
    heard: set[tuple[str, bool]] = set()

    def note(sender: str, message: Any) -> None:
        if type(message) is KeepAlive:
            heard.add((sender, message.leads))

    leader.turn.heard = follower.turn.heard = note
    other = await alone(nodes)
    queued = [each.components.health.slow_calls for each in (leader, follower)]
    begun = leader.clock()

    def hook() -> None:
        block_until(lambda: all(each._sent_at > begun for each in queued))
        # The follower's answer to a keepalive is lost, so only its watchdog's arrives.
        nodes.cut.add((follower.id, leader.id))

    other.replica.machine.hooks["query"] = hook
    await other.read(["get", "a"])
    await until(lambda: heard == {(leader.id, True), (follower.id, False)})
    nodes.cut.clear()
    assert leader.status()["slow_call"] is None


@pytest.mark.parametrize(("method", "is_slow"), [("query", False), ("apply", True)])
async def test_only_slow_commands_are_a_reason_to_hand_over(
    nodes: SecuredNodes, method: str, is_slow: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any leader would be slow at the same queries; followers show if they apply as slowly."""
    monkeypatch.setattr("raft.node.health.slow_calls.SLOW", 0.01)
    monkeypatch.setattr(slowness, "SLOW", 0.01)
    node = await alone(nodes, options=Options(election_timeout_seconds=0.1), slow_reactor_seconds=5)
    ahead, clock = [0.0], node.components.machine_calls.clock
    node.components.machine_calls.clock = lambda: clock() + ahead[0]
    node.replica.machine.hooks[method] = lambda: ahead.insert(0, 6.0)
    await (node.write(["set", "a", 1]) if is_slow else node.read(["get", "a"]))
    checks = node.components.self_check.reports.ticks
    await until(lambda: node.components.self_check.reports.ticks > checks)
    assert bool(node.components.self_check.slow_leader.slowness(times=1)) == is_slow
    assert node.status()["stall_longest_seconds"] >= 6.0


async def test_a_machine_may_log_schedule_and_stop_its_node_during_a_slow_call(
    nodes: SecuredNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    from twisted.internet import reactor
    from twisted.logger import Logger

    monkeypatch.setattr("raft.node.service.STOP_SECONDS", 0.05)
    started = [nodes.start(id, Hooked()) for id in "ab"]
    await started[0].set_configuration([nodes.member(each) for each in started], 30)
    (follower,) = nodes.others(await nodes.leader())
    seen, fired = spy_on_looks(follower), []

    def hook() -> None:
        begun = follower.clock()
        while follower.components.health.slow_calls._sent_at < begun:
            Logger().debug("busy")
            reactor.callLater(60, fired.append, "never").cancel()
            time.sleep(0.001)
        reactor.callLater(0, fired.append, "later")
        follower.stopService()
        seen.clear()
        block_until(lambda: seen)

    follower.replica.machine.hooks["apply"] = hook
    await (await nodes.leader()).write(["set", "a", 1], 30)
    assert await follower.ended is None
    assert fired == ["later"]
