"""What an application around a node hears, and when its services run."""

import dataclasses
import pickle
import sys

import pytest
from twisted.application.internet import TimerService
from twisted.application.service import Service
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

import raft
from raft import errors
from raft.node.ready_services import ReadyServices
from raft.ops.api.routes import problem_of
from raft.testing import InProcessCluster
from tests.node.deployment import Adder
from tests.transport.every_error import EVERY_ERROR


class Part(Service):
    def __init__(self, node, calls=None, name=""):
        self.node, self.calls, self.name = node, [] if calls is None else calls, name

    def privilegedStartService(self):
        self.calls.append(f"listen{self.name}")

    def startService(self):
        self.calls.append(f"start{self.name}{self.node.unready()}")

    def stopService(self):
        self.calls.append(f"stop{self.name}")
        return deferLater(self.node.reactor, 0.1, self.calls.append, f"stopped{self.name}")


def readiness(node):
    heard = []
    node.observe(lambda it: isinstance(it, raft.ReadinessChanged) and heard.append(it))
    return heard


def follower_of(cluster):
    return next(id for id in cluster.nodes if id != cluster.leader)


def test_an_observer_hears_each_change_of_readiness_once():
    with InProcessCluster(Adder, application=readiness) as cluster:
        cluster.advance(3)
        heard = cluster.applications[id := follower_of(cluster)]
        assert heard == [raft.ReadinessChanged(True, "")]
        cluster.cut_off(id)
        cluster.advance(5)
        assert [each.is_ready for each in heard] == [True, False]
        cluster.heal()
        cluster.advance(5)
        cluster.run(cluster.nodes[id].stopService())
        assert [each.is_ready for each in heard] == [True, False, True, False]
        assert heard[-1].reason == "it does not run"


def test_services_outlast_a_partition_and_stop_at_a_removal():
    with InProcessCluster(Adder, application=Part) as cluster:
        assert [it.calls for it in cluster.applications.values()] == [["listen", "start"]] * 3
        part = cluster.applications[id := follower_of(cluster)]
        heard = readiness(part.node)
        cluster.cut_off(id)
        cluster.run(cluster.client().remove(id))
        cluster.advance(3)
        assert part.calls == ["listen", "start"]
        cluster.heal()
        cluster.until(lambda: "stopped" in part.calls)
        assert heard[-1] == raft.ReadinessChanged(False, "it was removed from the cluster")
        cluster.advance(3)
        assert part.calls == ["listen", "start", "stop", "stopped"]


def test_services_wait_for_a_majority_and_stop_in_reverse_order():
    with InProcessCluster(Adder) as cluster:
        cluster.cut_off(id := follower_of(cluster))
        cluster.advance(3)
        node, calls = cluster.nodes[id], []
        services = ReadyServices(node, calls.append)
        Part(node, calls, " a").setServiceParent(services)
        services.privilegedStartService()
        services.startService()
        Part(node, calls, " b").setServiceParent(services)
        cluster.advance(1)
        assert calls == []
        cluster.heal()
        cluster.until(lambda: calls)
        cluster.run(services.stopService())
        assert calls[:4] == ["listen a", "start a", "listen b", "start b"]
        assert calls[4:] == ["stop b", "stopped b", "stop a", "stopped a"]


def test_services_stop_when_their_node_fails():
    with InProcessCluster(Adder, application=Part) as cluster:
        part = cluster.applications["n1"]
        part.node.turn.fail(errors.Diverged(1))
        cluster.until(lambda: "stopped" in part.calls)


def test_the_application_is_built_again_at_a_restart_and_a_deploy():
    with InProcessCluster(Adder, application=Part) as cluster:
        first = cluster.applications["n1"]
        cluster.crash("n1")
        assert "n1" not in cluster.applications
        cluster.restart("n1")
        assert cluster.applications["n1"].node is cluster.nodes["n1"] is not first.node
        assert first.calls == ["listen", "start"]
        cluster.until(lambda: cluster.applications["n1"].calls)
        second = cluster.applications["n1"]
        cluster.deploy(Adder, lambda node: Part(node, name=" 2"))
        assert second.calls[-1] == "stopped"
        assert [it.calls for it in cluster.applications.values()] == [["listen 2", "start 2"]] * 3


def test_a_timer_of_the_application_runs_on_simulated_time():
    calls = []
    timer = TimerService(1, calls.append, None)
    with InProcessCluster(Adder, nodes=1, application=lambda _: timer) as cluster:
        cluster.advance(2.5)
    assert len(calls) == 3


@pytest.mark.parametrize(("seconds", "waits"), [(2, 2), (1000, 10)])
def test_a_child_waits_for_the_start_of_the_previous_one(seconds, waits):
    with InProcessCluster(Adder, nodes=1) as cluster:
        node, calls, slow = cluster.nodes["n1"], [], Service()
        slow.startService = lambda: deferLater(node.reactor, seconds)
        services = ReadyServices(node, calls.append)
        for each in slow, Part(node, calls), TimerService(1, lambda: calls.append(0)):
            each.setServiceParent(services)
        services.startService()
        cluster.advance(waits - 0.5)
        assert (calls, services._has_started) == ([], False)
        cluster.advance(1)
        assert (calls, services._has_started) == (["listen", "start", 0], True)


def test_a_timer_goes_on_after_a_failure_and_an_exit_is_a_failed_start(logged_errors):
    with InProcessCluster(Adder, nodes=1) as cluster:
        failures, calls, exiting = [], [], Service()
        exiting.startService = sys.exit
        services = ReadyServices(cluster.nodes["n1"], failures.append)
        for each in TimerService(1, lambda: calls.append(0) or 1 / 0), exiting:
            each.setServiceParent(services)
        services.startService()
        cluster.advance(2.5)
        assert (len(calls), [each.type for each in failures]) == (3, [SystemExit])
    logged_errors.flush()


@pytest.mark.parametrize("start", [lambda: 1 / 0, lambda: fail(ZeroDivisionError())])
def test_a_service_that_cannot_start_fails_the_test(start):
    service = Service()
    service.startService = start
    with pytest.raises(ZeroDivisionError):
        InProcessCluster(Adder, nodes=1, application=lambda _: service).advance(1)


def test_a_client_is_closed_at_the_end_of_its_block():
    async def use(client):
        async with client as entered:
            assert await entered.write(None) == 1
            raise LookupError

    with InProcessCluster(Adder, nodes=1) as cluster:
        with pytest.raises(LookupError):
            cluster.run(Deferred.fromCoroutine(use(client := cluster.client())))
        with pytest.raises(raft.NotApplied, match="closed"):
            cluster.run(client.write(None))


def test_each_error_has_the_outcome_that_the_http_api_gives():
    for error in (*EVERY_ERROR, raft.Timeout(True), raft.Timeout(False)):
        assert error.outcome == problem_of(error, True, False)[1].outcome
        assert pickle.loads(pickle.dumps(error)).outcome == error.outcome


def test_a_refusal_keeps_its_own_field_named_outcome():
    @dataclasses.dataclass
    class Decided(raft.CommandError):
        outcome: str
        score: int

    assert Decided("draw", 0).outcome == "draw"


def test_many_children_start_but_none_that_was_taken_away():
    with InProcessCluster(Adder, nodes=1) as cluster:
        node, calls, slow = cluster.nodes["n1"], [], Service()
        slow.startService = lambda: deferLater(node.reactor, 1)
        services = ReadyServices(node, calls.append)
        for each in slow, (part := Part(node, calls)), *(Service() for _ in range(1000)):
            each.setServiceParent(services)
        services.startService()
        part.disownServiceParent()
        cluster.advance(2)
        assert ("start" in calls, services._has_started) == (False, True)
