"""M12: a node gets its vote only once it has applied the log."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from attrs import evolve
from twisted.internet.task import LoopingCall

from raft import Member
from raft.errors import ConfigurationAbandoned
from raft.machines.kv import KeyValueStore
from raft.node.bounds import Bounds
from raft.node.integrity import divergence
from raft.node.self_check import SelfCheck
from raft.node.watchdog.calls import Call
from raft.storage.memory import MemoryStorage
from tests.node.deployment import Adder, Deployment

NEW = Member("n2", "", "tcp:127.0.0.1:7002", "tcp:127.0.0.1:7102")


class Doubler(Adder):
    step = 2


class Named(Adder):
    machine_name = "adder"


class Unreadable(Adder):
    def restore(self, chunks):
        raise ValueError("this is not my snapshot")


class Growing(Deployment):
    """A cluster of n1 alone, as after a recovery, and the empty host of n2."""

    def __init__(self, code=Adder, commands=("add",)) -> None:
        super().__init__(code, nodes=2, bounds=Bounds(trailing_entries=0))
        if self.leader != "n1":
            self.run(self.caller.transfer_leadership("n1"))
        self.run(self.caller.remove("n2"))
        self._settings |= {"first_members": (), "cluster_id": ""}
        self.first = self.nodes["n1"]
        self.advance(1.5)
        for command in commands:
            self.write(command)

    def start_empty(self, code, hold=False) -> None:
        self.crash("n2")
        self._disks["n2"] = MemoryStorage()
        shutil.rmtree(self.directory("n2"))
        self.install("n2", code, hold)
        self.heal()

    def compact(self) -> None:
        self.run(self.first.take_snapshot())
        self.advance(1)
        log = self.first.context.server.log
        assert log.first_index > 1

    @property
    def voters(self) -> set[str]:
        return set(self.first.context.server.configuration.voters)


@pytest.fixture
def cluster() -> Iterator[Growing]:
    with Growing() as made:
        yield made


def adding(cluster):
    return cluster.caller.add(NEW)


def forcing(cluster):
    return cluster.first.set_configuration([NEW], force=True)


def replacing(cluster):
    return cluster.caller.replace("n1", NEW)


def promoting(cluster):
    cluster.run(cluster.first.add_learner(NEW))
    cluster.until(lambda: cluster.first.context.server.match_index("n2"))
    return cluster.first.promote("n2")


ROUTES = pytest.mark.parametrize("route", [adding, forcing, replacing, promoting])


@ROUTES
def test_one_that_applies_the_log_votes_soon(cluster, route):
    cluster.start_empty(Adder)
    cluster.run(route(cluster), timeout=1)
    assert "n2" in cluster.voters


@ROUTES
def test_one_with_another_machine_gets_no_vote(cluster, route):
    cluster.start_empty(Doubler)
    with pytest.raises(ConfigurationAbandoned, match="another state machine"):
        cluster.run(route(cluster), timeout=2)
    assert (cluster.voters, cluster.write("add")) == ({"n1"}, 2)


@pytest.mark.parametrize(
    ("own", "other"), [(Adder, KeyValueStore), (Named, KeyValueStore), (KeyValueStore, Named)]
)
def test_the_name_tells_another_machine_before_the_first_command(own, other):
    with Growing(own, ()) as cluster:
        cluster.start_empty(other)
        with pytest.raises(ConfigurationAbandoned, match=f"machine, '{other.machine_name}'"):
            cluster.run(adding(cluster))


def test_a_new_release_may_give_a_machine_its_name(cluster):
    cluster.start_empty(Named)
    cluster.run(adding(cluster))


def test_the_change_fails_with_the_error_that_has_stopped_it(cluster):
    cluster.compact()
    cluster.start_empty(Unreadable)
    with pytest.raises(ConfigurationAbandoned, match=r"n2: it has stopped: .*not be restored"):
        cluster.run(adding(cluster), timeout=2)
    assert (cluster.voters, cluster.run(cluster.caller.write("add"))) == ({"n1"}, 2)
    cluster.start_empty(Adder)
    cluster.run(adding(cluster))
    assert cluster.voters == {"n1", "n2"}


def test_one_that_stops_without_a_report_gets_no_vote(cluster, monkeypatch):
    """Nodes of earlier releases send none."""
    monkeypatch.setattr(SelfCheck, "report_failure", lambda *_: None)
    server = cluster.first.context.server
    server.options = evolve(server.options, join_timeout_seconds=2)
    cluster.compact()
    cluster.start_empty(Unreadable)
    with pytest.raises(ConfigurationAbandoned, match="2 s"):
        cluster.run(adding(cluster))
    assert (cluster.voters, cluster.write("add")) == ({"n1"}, 2)


def test_one_that_is_held_gets_no_vote_until_it_is_restarted(cluster):
    cluster.start_empty(Adder, hold=True)
    with pytest.raises(ConfigurationAbandoned, match="--hold"):
        cluster.run(adding(cluster))
    cluster.install("n2")
    cluster.run(adding(cluster))
    assert cluster.voters == {"n1", "n2"}


@pytest.mark.parametrize(("is_working", "oldest"), [(False, 0), (True, 0), (True, 1000)])
def test_the_timeout_counts_only_while_it_applies_nothing(cluster, is_working, oldest, monkeypatch):
    """`oldest` is the first entry whose digest the leader still has, if it has forgotten any."""
    server = cluster.first.context.server
    server.options = evolve(server.options, join_timeout_seconds=2.5)
    for _ in range(20):
        cluster.run(cluster.caller.write("add"))
    cluster.start_empty(Adder)
    applying, began = cluster.nodes["n2"].turn.applying, cluster.seconds
    apply = type(applying)._apply

    def slowly(self, end, deadline):
        most = 1 + is_working * int(5 * (cluster.seconds - began))
        apply(self, min(end, most) if self is applying else end, deadline)

    monkeypatch.setattr(type(applying), "_apply", slowly)
    monkeypatch.setattr(type(applying), "has_backlog", lambda _: False)
    # A node that has entries left to apply asks for its next turn at once.
    monkeypatch.setattr(type(applying), "_is_waiting", lambda it: it is applying)
    if oldest:
        monkeypatch.setattr(divergence.DivergenceWatch, "ask", lambda *_: None)
        monkeypatch.setattr(type(cluster.first.replica.rolling), "oldest", oldest)
    if is_working:
        # The leader's periodic comparisons stay far ahead of the newcomer.
        monkeypatch.setattr(divergence, "MOST_COMPARED", 2)
        load = LoopingCall(lambda: cluster.first.write("add"))
        load.clock = cluster.first.reactor
        load.start(0.02)
        cluster.run(adding(cluster))
        assert cluster.seconds - began > 5
    else:
        with pytest.raises(ConfigurationAbandoned, match="has not applied it"):
            cluster.run(adding(cluster))


def slow_call(cluster, id, seconds):
    """Keep a node in one call of its state machine, and do what its watchdog's thread would."""
    node = cluster.nodes[id]
    network, watcher = node.components.network, node.components.health.slow_calls

    def report(content):
        network.gathers = True
        network.send_report("n1", content)
        network.flush()

    network.stalled = SimpleNamespace(send=lambda *_: None, report=report, flush=bool, end=bool)
    cluster.pause(id)
    for tenths in range(1, 10 * seconds):
        cluster.advance(0.1)
        watcher.call_lasts(call := Call(node.replica, "apply", 5, tenths / 10))
    watcher.call_ended(call)
    cluster.heal()


@pytest.mark.parametrize("has_stored", [False, True])
@pytest.mark.parametrize("id", ["n1", "n2"])
def test_a_call_that_outlasts_the_timeout_does_not_end_the_join(cluster, id, has_stored):
    cluster.start_empty(Adder)
    newcomers = cluster.first.components.membership.newcomers
    for node in cluster.nodes.values():
        server = node.context.server
        server.options = evolve(server.options, join_timeout_seconds=3, busy_timeout_seconds=1)
        node.context.settings = evolve(node.settings, options=server.options)
    added = cluster.first.add(NEW)
    cluster.until(lambda: newcomers._applying if has_stored else cluster.nodes["n2"].leader())
    slow_call(cluster, id, 8)
    cluster.run(added)
    assert cluster.voters == {"n1", "n2"}
