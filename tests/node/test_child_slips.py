"""A child that would run everywhere, or nowhere, is refused or shown in the status."""

from contextlib import closing

import pytest
from twisted.application.internet import TimerService
from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import Clock

from raft import LeaderService, OrderedServices
from raft.coordination import SingletonService
from raft.errors import BadConfiguration
from raft.runtime.child_services import ChildRun
from raft.testing import InProcessCluster


@pytest.fixture
def cluster():
    with closing(InProcessCluster()) as made:
        yield made


def leading(cluster, child):
    node = cluster.nodes[cluster.leader]
    LeaderService(node, child).startService()
    cluster.advance(3)
    return node


def effects(node):
    return [each["effect"] for each in node.status()["problems"]]


def test_a_child_of_a_running_parent_is_refused(cluster):
    parent, child = MultiService(), Service()
    child.setServiceParent(parent)
    parent.startService()
    owners = (
        LeaderService(cluster.nodes["n1"], child),
        SingletonService(child, cluster.coordination(), "s"),
    )
    for each in owners:
        with pytest.raises(BadConfiguration, match="another parent"):
            each.startService()


class Generator(Service):
    def startService(self):
        yield


class Coroutine(Service):
    async def startService(self): ...


def grouped(_term):
    Coroutine().setServiceParent(group := OrderedServices())
    return group


@pytest.mark.parametrize(
    ("child", "cause"),
    [
        (lambda _: Generator(), "add inlineCallbacks"),
        pytest.param(grouped, "async startService of Coroutine", marks=pytest.mark.real_clock),
    ],
)
def test_a_start_that_would_never_run_is_in_the_status(cluster, child, cause, logged_errors):
    (effect,) = effects(leading(cluster, child))
    assert "fails to start" in effect
    assert cause in str(logged_errors.flush())


def test_a_leader_that_waits_for_its_former_child_is_in_the_status(cluster):
    call = Deferred()
    node = leading(cluster, TimerService(1, lambda: call))
    first, other = node.id, next(id for id in cluster.nodes if id != node.id)
    assert effects(node) == []
    cluster.run(node.transfer_leadership(other, timeout=20))
    cluster.run(cluster.nodes[other].transfer_leadership(first))
    cluster.advance(3)
    assert "has not stopped" in effects(node)[0]
    call.callback(None)
    cluster.advance(3)
    assert effects(node) == []


def test_a_generator_is_no_observer(cluster):
    with pytest.raises(BadConfiguration, match="no generator"):
        cluster.nodes["n1"].observe(Generator().startService)


def test_a_child_that_runs_already_is_refused_and_stopped(cluster, logged_errors):
    timers = []

    def started(_term):
        timers.append(timer := TimerService(1, list))
        timer.clock = Clock()
        timer.startService()
        return timer

    leading(cluster, started)
    assert "running already" in str(logged_errors.flush())
    assert not any(each.running for each in timers)


def test_a_failed_stop_within_a_group_is_logged(cluster, logged_errors):
    class Failing(Service):
        def stopService(self):
            raise KeyError("loop")

    group, inner = MultiService(), MultiService()
    inner.setServiceParent(group)
    Failing().setServiceParent(inner)
    cluster.run(leading(cluster, group).transfer_leadership())
    assert "loop" in str(logged_errors.flush())


def test_a_stop_that_returns_its_cancelled_work_logs_no_error(cluster, logged_errors):
    work = Deferred()

    class Poller(Service):
        def stopService(self):
            work.cancel()
            return DeferredList([work], consumeErrors=True)

    cluster.run(leading(cluster, Poller()).transfer_leadership())
    assert (work.called, logged_errors.flush()) == (True, [])


def test_a_child_stops_on_a_reactor_that_calls_its_delay_seconds():
    class OlderAsyncioReactor(Clock):
        def callLater(self, seconds, f, *args, **kwargs):
            return super().callLater(seconds, f, *args, **kwargs)

    run, child = ChildRun(OlderAsyncioReactor(), "child", 1, 30), Service()
    run.start(child, None, None)
    assert child.running
    Deferred.fromCoroutine(run.stop())
    assert not child.running
