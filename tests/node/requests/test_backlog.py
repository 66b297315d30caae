"""A leader refuses at once what could not be answered in its time, and never because of a pause."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.task import Clock

from raft.codec import PLAIN
from raft.core.log import Log
from raft.errors import Overloaded, RaftError
from raft.node.requests.answers import Answers
from raft.node.requests.backlog import MARK_SECONDS, PAUSE_SECONDS, Backlog
from raft.node.requests.writes import Writes
from raft.node.turn.applying import Applying
from raft.numbering import SESSION_BYTES, SessionCall
from raft.testing import InProcessCluster
from raft.transport.client.dialling import dial
from raft.transport.overload import LONG_SECONDS
from tests.core.cluster import build, leader
from tests.node.world import Journal, a_context

ENTRY_BYTES = 10_000


class Leader:
    """The backlog of a leader, on a clock; all entries have one size."""

    def __init__(self) -> None:
        self.now = 0.0
        self.context = a_context(leader(), Clock())
        self.server, self.replica = self.context.server, self.context.replica
        self.replica.last_applied = self.server.log.last_index
        self.writes = Writes(Answers())
        self.backlog = Backlog(self.context, self.writes)

    def turn(self, seconds: float, appended: int = 0, applied: int = 0) -> None:
        self.now += seconds
        log, replica = self.server.log, self.replica
        if appended:
            end = log.last_index + 1 + appended
            log.append(end, self.server.current_term, appended * ENTRY_BYTES)
        replica.last_applied = min(log.last_index, replica.last_applied + applied)
        self.backlog.turned(self.now)

    def overload(self) -> None:
        """Append 500 entries, of which 100 a second are applied for a second."""
        self.turn(0.01, appended=500)
        for _ in range(100):
            self.turn(0.01, applied=1)

    def refuses(self, seconds: float) -> bool:
        return self.backlog.refusal(seconds) is not None


def test_at_the_beginning_nobody_is_refused() -> None:
    leader = Leader()
    leader.turn(0.01, appended=100_000)
    assert not leader.refuses(0.001)


def test_who_would_wait_for_more_than_half_of_its_time_is_refused_and_counted() -> None:
    leader = Leader()
    leader.overload()
    # 400 entries are left: four seconds of work.
    assert leader.refuses(7.8)
    assert not leader.refuses(8.2)
    assert leader.writes.refused_count == 1
    # What is queued since the last turn counts, too.
    leader.writes.queued_bytes = 100 * ENTRY_BYTES
    assert leader.refuses(8.2)


def test_the_rate_of_a_sudden_load_is_known_before_its_first_turn_is_applied() -> None:
    leader = Leader()
    leader.turn(0.01, appended=1_000_000)
    leader.turn(LONG_SECONDS / 4, applied=1)
    assert not leader.refuses(3.0)
    for _ in range(4):
        leader.turn(LONG_SECONDS / 4, applied=1)
    assert leader.refuses(3.0)


def test_a_pause_makes_nobody_refused() -> None:
    """An election, or a disk that hangs: what waited through it tells of no rate."""
    leader = Leader()
    leader.turn(0.01, appended=10)
    leader.turn(30 * PAUSE_SECONDS, appended=1000)
    assert not leader.refuses(0.1)
    leader.turn(30 * PAUSE_SECONDS, applied=10)
    assert not leader.refuses(0.1)


def test_once_waits_are_short_nobody_is_refused() -> None:
    leader = Leader()
    leader.overload()
    leader.turn(0.01, applied=400)
    for _ in range(10):
        leader.turn(0.05, appended=1)
        leader.turn(0.01, applied=1)
    leader.turn(60.0, appended=100_000)
    assert not leader.refuses(0.1)


def test_who_leads_no_more_refuses_nobody() -> None:
    leader = Leader()
    leader.overload()
    leader.server.state = build().state
    leader.turn(0.01)
    assert not leader.refuses(0.1)


def test_a_long_backlog_keeps_few_marks() -> None:
    leader = Leader()
    for _ in range(10_000):
        leader.turn(0.001, appended=2, applied=1)
    assert len(leader.backlog._marks) <= 10 / MARK_SECONDS


def test_a_large_entry_behind_small_ones_makes_no_nonsense_of_the_rate() -> None:
    """The core's log estimates sizes within a run: all of it may seem larger than it was."""
    leader, log = Leader(), Log(1, 0)
    leader.server.log = log
    for index in range(1, 11):
        log.append(index + 1, 1, 100)
    leader.backlog.turned(0.0)
    log.append(12, 1, 60_000)
    for index in range(1, 9):
        leader.now, leader.replica.last_applied = leader.now + 0.05, index
        leader.backlog.turned(leader.now)
        assert leader.backlog.admission.bytes_per_second >= 0


# -- Whole nodes ---------------------------------------------------------------------------


@pytest.fixture
def cluster() -> Iterator[InProcessCluster]:
    with InProcessCluster(Journal) as made:
        yield made


class Crowd:
    """Many clients that know nothing of each other, and a leader whose machine is slow.

    It applies `per_second` commands. What each write came to is noted with how long that took.
    """

    def __init__(self, cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch, per_second: int):
        self.cluster, self.per_second = cluster, per_second
        self.leader = cluster.nodes[cluster.leader]
        self.term = self.leader.context.server.current_term
        self.done: list[float] = []
        self.refused: list[float] = []
        self.failed: list[RaftError] = []
        reactor, address = cluster.client().reactor, self.leader.leader_address()
        self.connections = [cluster.run(dial(reactor, address)) for _ in range(40)]
        self.begun, self.first = cluster.seconds, self.leader.replica.last_applied
        apply = Applying.turn

        def apply_slowly(applying: Applying) -> None:
            server = self.leader.context.server
            if applying.context is self.leader.context:
                server.apply_end = min(server.apply_end, self.reach)
            apply(applying)

        monkeypatch.setattr(Applying, "turn", apply_slowly)

    @property
    def reach(self) -> int:
        passed = self.cluster.seconds - self.begun
        return self.first + 1 + int(passed * self.per_second)

    def offer(self, per_second: int, seconds: float) -> None:
        """Offer so much, at an even pace, each command over the next connection."""
        begun, offered = self.cluster.seconds, 0
        while (passed := self.cluster.seconds - begun) < seconds:
            while offered < passed * per_second:
                self.write(self.connections[offered % len(self.connections)])
                offered += 1
            self.cluster.advance(0.01)

    def write(self, connection: Any) -> None:
        begun = self.cluster.seconds

        def answered(_: object) -> None:
            self.done.append(self.cluster.seconds - begun)

        def refused(failure: Any) -> None:
            if isinstance(failure.value, Overloaded):
                self.refused.append(self.cluster.seconds - begun)
            else:
                self.failed.append(failure.value)

        command = PLAIN.encode(["add", "x" * ENTRY_BYTES])
        connection.write_batch([command], 3000).addCallbacks(answered, refused)


@pytest.mark.slow
def test_a_crowd_that_asks_for_four_times_too_much_is_served_as_fast_as_ever(
    cluster: InProcessCluster,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """sc-O1: the rest is refused at once, and nobody waits in vain."""
    crowd = Crowd(cluster, monkeypatch, 100)
    crowd.offer(400, 6.0)
    assert len(crowd.done) > 0.85 * 6 * 100
    assert crowd.failed == []
    assert len(crowd.refused) > 900
    assert max(crowd.refused) < 0.2
    assert max(crowd.done) < 2.5
    assert crowd.leader.context.server.current_term == crowd.term
    # Those of the leader's own process wait in the same backlog.
    session = SessionCall(bytes(SESSION_BYTES), 1, 1)
    for each in (None, session):
        with pytest.raises(Overloaded):
            cluster.run(crowd.leader.write(["add"], 0.5, session=each))
    # Most of it was never sent.
    assert crowd.leader.components.pending.writes.refused_count < len(crowd.refused) / 2


@pytest.mark.slow
def test_a_crowd_that_waits_for_a_machine_that_pauses_is_not_refused(
    cluster: InProcessCluster,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    crowd = Crowd(cluster, monkeypatch, 1000)
    crowd.offer(200, 1.0)
    crowd.per_second = 0
    crowd.first = crowd.leader.replica.last_applied
    crowd.offer(200, 1.5)
    crowd.per_second, crowd.begun = 1000, cluster.seconds
    crowd.offer(200, 2.0)
    assert crowd.refused == []
    assert crowd.failed == []
    assert len(crowd.done) > 850
