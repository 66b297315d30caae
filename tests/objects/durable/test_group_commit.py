"""When the commands of a `Durable` class wait for the commit in flight, and for how long."""

from datetime import datetime, timedelta

import pytest
from twisted.internet.defer import gatherResults

from raft.objects import DeferredProxy, Durable, command
from raft.objects.node import group_commit

STEP_SECONDS = 0.0003
"""The time between two calls, in which the first reaches the leader."""


class Counter(Durable):
    total: int = 0

    @command
    def add(self, padding: bytes = b"") -> int:
        self.total += 1
        return self.total

    @command
    def date(self) -> datetime:
        return self.context.date


class Remote(DeferredProxy, Counter): ...


pytestmark = pytest.mark.raft_cluster(machine=Counter, nodes=3)


class Leader:
    """A leader that counts as busy, and whose commits take a little over 2 ms."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.counter = Remote(cluster.client(timeout_seconds=30))
        cluster.run(self.counter.add())
        cluster.advance(2)
        self.node = cluster.nodes[cluster.leader]
        self.group = self.node.components.pending.stage.group_commit
        self.group.busy_share = 0
        self.followers = sorted(cluster.nodes.keys() - {cluster.leader})
        for id in self.followers:
            cluster._hosts[id].delay_seconds = 0.002
        self._log = self.group.context.server.log
        self._first_index = self._log.last_index

    @property
    def entries(self):
        return self._log.last_index - self._first_index

    def add(self, count, padding=b""):
        calls = []
        for _ in range(count):
            calls.append(self.counter.add(padding))
            self.cluster.advance(STEP_SECONDS)
        return gatherResults(calls)


@pytest.fixture
def leader(raft_cluster):
    return Leader(raft_cluster)


@pytest.fixture
def long_wait(monkeypatch):
    monkeypatch.setattr(group_commit, "WAIT_SECONDS", 1000)


def test_sequential_commands_never_wait(leader):
    for count in range(1, 5):
        call = leader.add(1)
        assert (leader.entries, leader.group.timer) == (count, None)
        leader.cluster.run(call)


def test_commands_share_an_entry_as_soon_as_the_commit_in_flight_ends(leader, long_wait):
    calls = leader.add(4)
    assert leader.entries == 1
    leader.cluster.advance(0.002)
    assert (leader.entries, leader.group.timer) == (2, None)
    assert leader.cluster.run(calls) == [2, 3, 4, 5]


def test_a_slow_commit_delays_commands_only_briefly(leader):
    for id in leader.followers:
        leader.cluster.pause(id)
    leader.add(3)
    leader.cluster.advance(group_commit.WAIT_SECONDS)
    assert leader.entries == 2


def test_a_write_between_the_end_of_a_wait_and_its_turn_does_not_renew_the_wait(leader, long_wait):
    for id in leader.followers:
        leader.cluster.pause(id)
    leader.add(2)
    leader.group.end_wait()
    leader.group.schedule()
    leader.cluster.advance(STEP_SECONDS)
    assert leader.entries == 2
    leader.add(1)
    assert leader.group.is_waiting


def test_large_commands_stay_pipelined(leader):
    leader.add(3, bytes(group_commit.GROUP_BYTES))
    assert leader.entries == 3


def test_commands_wait_only_while_the_leader_is_busy(leader):
    def entries_of_three_commands():
        before = leader.entries
        leader.cluster.run(leader.add(3))
        return leader.entries - before

    def slow_turn():
        leader.node.turn.turned = turned
        leader.cluster._network.now += 0.1
        turned()

    leader.group.busy_share = group_commit.BUSY_SHARE
    assert entries_of_three_commands() == 3
    turned = leader.node.turn.turned
    leader.node.turn.turned = slow_turn
    leader.group.context.turns.schedule()
    leader.cluster.until(lambda: leader.node.turn.turned is turned)
    assert entries_of_three_commands() == 2
    leader.cluster.advance(0.1)
    assert entries_of_three_commands() == 3


def test_only_the_turn_that_takes_the_commands_corrects_the_date(leader):
    leader.add(2)
    date = leader.counter.date()
    leader.cluster._epoch += 60
    for _ in range(3):
        leader.group.context.turns.request_checks()
        leader.cluster.advance(STEP_SECONDS)
    assert leader.entries == 1
    assert abs(leader.cluster.run(date) - leader.cluster.date) < timedelta(seconds=1)
    assert leader.entries == 3


def test_a_deposed_leader_releases_the_commands_and_each_is_applied_once(leader, long_wait):
    for id in leader.followers:
        leader.cluster.cut_off(id)
    calls = leader.add(3)
    assert leader.group.is_waiting
    leader.cluster.advance(2)
    assert (leader.group.timer, leader.group.writes.queued) == (None, [])
    leader.cluster.heal()
    assert leader.cluster.run(calls) == [2, 3, 4]


def test_a_stop_cancels_the_timer(leader):
    leader.add(2)
    timer = leader.group.timer
    leader.node.turn.stop()
    assert not timer.active()
