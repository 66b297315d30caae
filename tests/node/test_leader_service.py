"""`LeaderService` runs its child while its node leads, on the simulated clock."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from twisted.application.internet import TimerService
from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import capturedLogs, formatEvent

from raft import LeaderService, RaftService
from raft.errors import BadConfiguration, StateMachineFailed
from raft.machines.kv import KeyValueStore
from raft.testing import InProcessCluster


class Child(Service):
    """Records its starts and stops in `events`."""

    def __init__(self, node: RaftService, term: int, events: list[tuple[str, str, int]]) -> None:
        self.node, self.term, self.events = node, term, events

    def startService(self) -> Any:
        super().startService()
        self.events.append(("start", self.node.id, self.term))

    def stopService(self) -> Any:
        super().stopService()
        self.events.append(("stop", self.node.id, self.term))


class Scene:
    def __init__(self, cluster: InProcessCluster) -> None:
        self.cluster = cluster
        self.events: list[tuple[str, str, int]] = []
        self.first = cluster.nodes[cluster.leader]
        self.other = next(node for node in cluster.nodes.values() if node is not self.first)
        self.term = self.first.status()["term"]

    def serve(self, node: RaftService, kind: type[Child] = Child) -> LeaderService:
        service = LeaderService(node, lambda term: kind(node, term, self.events))
        service.startService()
        return service

    def serve_all(self, kind: type[Child] = Child) -> None:
        for node in self.cluster.nodes.values():
            self.serve(node, kind)

    def transfer(self, source: RaftService, target: RaftService) -> None:
        self.cluster.run(source.transfer_leadership(target.id))
        self.cluster.advance(0.2)

    def of(self, node: RaftService) -> list[tuple[str, int]]:
        return [(what, term - self.term) for what, id, term in self.events if id == node.id]


@pytest.fixture
def scene() -> Iterator[Scene]:
    with InProcessCluster(KeyValueStore) as cluster:
        yield Scene(cluster)


def test_the_child_follows_the_leadership_with_one_run_for_each_term(scene: Scene) -> None:
    scene.serve_all()
    assert scene.events == [("start", scene.first.id, scene.term)]
    scene.transfer(scene.first, scene.other)
    scene.transfer(scene.other, scene.first)
    assert scene.of(scene.first) == [("start", 0), ("stop", 0), ("start", 2)]
    assert scene.of(scene.other) == [("start", 1), ("stop", 1)]
    assert len(scene.events) == 5


def test_the_child_starts_only_when_the_new_leader_has_applied_its_log(scene: Scene) -> None:
    applied = []

    class Reader(Child):
        def startService(self) -> None:
            applied.append(self.node.replica.last_applied_term == self.term)

    scene.serve(scene.other, Reader)
    scene.transfer(scene.first, scene.other)
    assert applied == [True]


def test_a_cut_off_leader_stops_its_child(scene: Scene) -> None:
    scene.serve_all()
    scene.cluster.cut_off(scene.first.id)
    scene.cluster.advance(2)
    assert scene.of(scene.first) == [("start", 0), ("stop", 0)]
    assert len(scene.events) == 3


def test_a_node_that_fails_stops_its_child(scene: Scene) -> None:
    scene.serve(scene.first)
    scene.first.turn.fail(StateMachineFailed("broken"))
    scene.cluster.advance(2)
    assert scene.of(scene.first) == [("start", 0), ("stop", 0)]


def test_a_service_as_the_child_is_started_again_and_so_is_its_parent(scene: Scene) -> None:
    child = Child(scene.first, scene.term, scene.events)
    service = LeaderService(scene.first, child)
    for _ in range(2):
        service.startService()
        assert child.running
        scene.cluster.run(service.stopService())
        assert not child.running
    scene.transfer(scene.first, scene.other)
    scene.transfer(scene.other, scene.first)
    assert len(scene.events) == 4


def test_a_run_waits_for_the_slow_stop_of_the_previous_one(scene: Scene) -> None:
    stopped: Deferred[None] = Deferred()

    class Slow(Child):
        def stopService(self) -> Any:
            super().stopService()
            return stopped

    scene.serve(scene.first, Slow)
    with capturedLogs() as logs:
        for _ in range(2):
            scene.transfer(scene.first, scene.other)
            scene.transfer(scene.other, scene.first)
        scene.cluster.advance(6)
    assert scene.of(scene.first) == [("start", 0), ("stop", 0)]
    assert sum("has not stopped within 5 s" in formatEvent(each) for each in logs) == 1
    stopped.callback(None)
    assert scene.of(scene.first)[2:] == [("start", 4)]


def test_a_start_whose_deferred_lasts_does_not_delay_the_stop(scene: Scene) -> None:
    class Endless(Child):
        async def startService(self) -> None:
            super().startService()
            try:
                await Deferred()
            finally:
                self.events.append(("cancelled", self.node.id, self.term))

    scene.serve(scene.first, Endless)
    scene.transfer(scene.first, scene.other)
    assert scene.of(scene.first) == [("start", 0), ("stop", 0), ("cancelled", 0)]


@pytest.mark.parametrize("method", ["__init__", "startService", "stopService"])
def test_a_child_that_raises_is_logged_and_tried_again(
    scene: Scene, method: str, logged_errors: Any
) -> None:
    errors = [ValueError("a bug")]

    def faulty(self: Child, *arguments: Any) -> None:
        if errors:
            raise errors.pop()
        getattr(Child, method)(self, *arguments)

    scene.serve(scene.first, type("Faulty", (Child,), {method: faulty}))
    scene.cluster.advance(1.5)
    assert scene.of(scene.first)[-1] == ("start", 0)
    scene.transfer(scene.first, scene.other)
    scene.transfer(scene.other, scene.first)
    assert len(logged_errors.flush(ValueError)) == 1
    assert scene.of(scene.first)[-1] == ("start", 2)
    scene.cluster.run(scene.first.write(["set", "k", 1]))


def test_a_child_whose_start_fails_half_way_is_stopped(scene: Scene, logged_errors: Any) -> None:
    class Port(Child):
        def privilegedStartService(self) -> None:
            raise OSError("in use")

    scene.serve(scene.first, Port)
    assert scene.of(scene.first) == [("stop", 0)]
    assert logged_errors.flush(OSError)


def test_a_failed_start_is_repeated_although_its_stop_never_ends(
    scene: Scene, logged_errors: Any
) -> None:
    class Stuck(Child):
        def startService(self) -> None:
            raise OSError("in use")

        def stopService(self) -> Any:
            return Deferred()

    parent = MultiService()
    parent.addService(Stuck(scene.first, 0, []))
    parent.addService(TimerService(1, print))
    LeaderService(scene.first, parent).startService()
    scene.cluster.advance(4)
    assert len(logged_errors.flush(OSError)) == 2


def test_a_start_that_is_the_work_itself_may_finish_during_the_stop(scene: Scene) -> None:
    class Looping(Child):
        async def startService(self) -> None:
            self.running, self.done = 1, Deferred()
            while self.running:
                await deferLater(self.node.reactor, 1)
                await self.node.write(["set", "rounds", 1])
            self.done.callback(None)

        def stopService(self) -> Any:
            self.running = 0
            return self.done

    scene.cluster.run(scene.serve(scene.first, Looping).stopService())
    assert scene.cluster.run(scene.first.read(["get", "rounds"])) == 1


def test_a_timer_uses_the_nodes_clock_and_outlasts_a_failure(
    scene: Scene, logged_errors: Any
) -> None:
    calls, parent = [], MultiService()

    def tick() -> None:
        calls.append(1)
        raise ValueError

    parent.addService(TimerService(1, tick))
    service = LeaderService(scene.first, parent)
    for _ in range(2):
        service.startService()
        scene.cluster.advance(2.5)
        scene.cluster.run(service.stopService())
    assert len(calls) == len(logged_errors.flush(ValueError)) == 6


def test_a_function_that_returns_no_service_is_named(scene: Scene, logged_errors: Any) -> None:
    LeaderService(scene.first, lambda term: LoopingCall(print)).startService()
    (failure,) = logged_errors.flush(BadConfiguration)
    assert "returned a LoopingCall" in str(failure.value)


@pytest.mark.parametrize("is_node_first", [True, False])
def test_the_last_writes_go_through_before_the_transfer(scene: Scene, is_node_first: bool) -> None:
    node, parent = scene.first, MultiService()

    class Writer(Child):
        async def stopService(self) -> None:
            for number in range(3):
                await deferLater(node.reactor, 0.5)
                await node.write(["set", "last", number])

    service = scene.serve(node, Writer)
    for each in (node, service) if is_node_first else (service, node):
        parent.addService(each)
    scene.cluster.run(parent.stopService())
    scene.cluster.advance(0.1)
    assert scene.other.leader() not in (None, node.id)
    assert scene.cluster.run(scene.other.read(["get", "last"], retry=True)) == 2


def test_a_child_that_never_stops_delays_the_node_for_a_bounded_time(scene: Scene) -> None:
    class Stuck(Child):
        def stopService(self) -> Any:
            return Deferred()

    scene.serve(scene.first, Stuck)
    begun = scene.cluster.seconds
    scene.cluster.run(scene.first.stopService())
    assert 5 <= scene.cluster.seconds - begun < 7
    assert scene.other.leader() not in (None, scene.first.id)


def test_no_child_starts_on_a_node_that_is_stopping(scene: Scene) -> None:
    class Slow(Child):
        def stopService(self) -> Any:
            return deferLater(self.node.reactor, 1, super().stopService)

    scene.serve(scene.first, Slow)
    scene.cluster.run(scene.first.stopService())
    assert scene.of(scene.first) == [("start", 0), ("stop", 0)]


async def coroutine(term: int) -> None: ...


@pytest.mark.parametrize("child", [None, LoopingCall(print), coroutine, lambda: Service()])
def test_a_child_that_cannot_work_is_refused(scene: Scene, child: Any) -> None:
    with pytest.raises(BadConfiguration, match="a function from the term to a service"):
        LeaderService(scene.first, child)


def test_a_client_is_refused_as_the_node(scene: Scene) -> None:
    with pytest.raises(BadConfiguration, match=r"node is a RaftClient.*SingletonService"):
        LeaderService(scene.cluster.client(), Service())
