"""Those who listen to an embedded node: its observers, `ended`, and reads that they cancel."""

from __future__ import annotations

import asyncio
import gc
import json
from collections.abc import Iterator

import pytest
from twisted.internet.defer import CancelledError, Deferred, inlineCallbacks
from twisted.internet.task import deferLater

import raft
from raft.aio import AsyncNode
from raft.errors import StateMachineFailed
from raft.machines.kv import KeyValueStore
from raft.node.ending import Ending
from raft.objects import DeferredProxy, Durable, command
from raft.testing import InProcessCluster
from raft.testing.processes import ProcessCluster


@pytest.fixture
def cluster() -> Iterator[InProcessCluster]:
    with InProcessCluster(KeyValueStore) as made:
        yield made


def test_an_async_observer_runs_and_its_failure_is_logged(cluster, logged_errors):
    old = cluster.nodes[cluster.leader]
    node = next(each for each in cluster.nodes.values() if each is not old)

    async def observer(event):
        if isinstance(event, raft.RoleChanged) and event.role == "leader":
            await node.write_once(["set", "leader", node.id])
            raise ZeroDivisionError

    @inlineCallbacks
    def older_style(event):
        if isinstance(event, raft.RoleChanged) and event.role is raft.Role.LEADER:
            yield deferLater(node.reactor, 0.01)
            raise LookupError

    node.observe(observer)
    node.observe(older_style)
    cluster.run(old.transfer_leadership(node.id))
    cluster.until(lambda: len(logged_errors) == 2)
    assert cluster.run(node.read(["get", "leader"])) == node.id
    assert {each.type for each in logged_errors.flush()} == {ZeroDivisionError, LookupError}


def test_a_role_is_the_string_of_the_status(cluster):
    assert cluster.nodes[cluster.leader].status()["role"] == raft.Role.LEADER
    assert {"pre-candidate": 1}[raft.Role.PRE_CANDIDATE] == 1
    assert json.dumps(raft.Role.FOLLOWER) == '"follower"'
    assert str(raft.Role.LEADER) == "Role.LEADER"


class Counter(Durable):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1


class RemoteCounter(DeferredProxy, Counter): ...


def test_an_async_observer_of_a_class_runs():
    instance, seen = Counter(), []
    with InProcessCluster(lambda: instance, nodes=1) as cluster:
        node = cluster.nodes["n1"]

        async def observer(change):
            await deferLater(node.reactor, 0.01)
            seen.append(instance.total)

        instance.observe(node.reactor, observer)
        cluster.run(RemoteCounter(node).add())
        cluster.until(lambda: 1 in seen)


@pytest.mark.integration
def test_an_async_observer_of_an_async_node_is_a_task(tmp_path):
    async def main():
        async def observer(event):
            await asyncio.sleep(0.001)
            events.put_nowait(event)

        events = asyncio.Queue()
        async with AsyncNode(ProcessCluster(tmp_path, 1).node("node1").config_path) as node:
            await node.write(["set", "k", 1], 20)
            node.service.observe(observer)
        heard = {await asyncio.wait_for(events.get(), 20) for _ in range(2)}
        assert heard == {raft.ReadinessChanged(False, "it does not run"), raft.ServingEnded(None)}

    asyncio.run(main())


def test_each_listener_gets_the_failure_that_has_ended_a_node(cluster, logged_errors):
    node, reasons = cluster.nodes[cluster.leader], []
    node.ended.addCallback(reasons.append)
    node.ended.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    node.ended.addCallback(reasons.append)
    node.turn.fail(error := StateMachineFailed(5, "a bug"))
    cluster.until(lambda: reasons)
    node.ended.addCallback(reasons.append)
    assert reasons == [error] * 3


def test_polling_for_the_end_leaks_nothing():
    def count():
        return sum(type(each) is Deferred for each in gc.get_objects())

    ending, reasons = Ending(), []
    kept, before = ending.listen(), count()
    assert not any(ending.listen().called for _ in range(100))
    assert count() <= before + 1
    kept.addCallback(reasons.append)
    del kept
    ending.end(None)
    assert reasons == [None]


def test_a_read_can_cancel_another_that_is_answered_in_the_same_turn(cluster):
    node = cluster.nodes[cluster.leader]
    first, second = node.read(["count"]), node.read(["count"])
    cluster.run(first.addCallback(lambda _: second.cancel()))
    with pytest.raises(CancelledError):
        cluster.run(second)
