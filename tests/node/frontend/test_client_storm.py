"""`RaftClient` and real nodes under random faults: results are compared with what was applied.

Clients and nodes are those of a process; the clock, the network and the disks are the test's.
"""

from __future__ import annotations

import random
from collections import Counter
from functools import cache
from typing import Any, ClassVar
from unittest.mock import patch

import pytest
from attrs import Factory, define

from raft.client import RaftClient, SavedSession
from raft.codec import PLAIN
from raft.errors import NotAppended, NotApplied, OutcomeUnknown, Overloaded, Timeout
from raft.formats.records import SessionLimits
from raft.node.bounds import Bounds
from raft.node.service import RaftService
from raft.numbering import SessionCall
from raft.testing import InProcessCluster
from raft.testing.cluster.hosts import MemorySocket
from raft.transport.arguments import unpack_results
from tests.node.faults import FaultDriver
from tests.node.world import Journal, Outcome
from tests.tiers import ci_and_deep

SEEDS = range(12)
STEPS = 220
LIMITS = SessionLimits(timeout_us=6_000_000, sessions=5, results=8, results_bytes=1 << 20)


@define(eq=False)
class Life:
    """What an application has in its journal: where its session was, and what it wrote then."""

    saved: SavedSession | None = None
    tags: list[int] = Factory(list)
    told: list[Outcome] = Factory(list)

    @property
    def is_open(self) -> bool:
        return any(not each.fired for each in self.told)


class Application:
    """Writes numbers, each once; sometimes it dies, and goes on with what it had saved."""

    def __init__(self, name: int, driver: ClientsUnderFaults) -> None:
        self.name, self.driver, self.rng = name, driver, driver.rng
        self.life = Life()
        self.outcomes: dict[int, list[Outcome]] = {}
        self.next_tag = name * 1_000_000
        self.client = self.connect()

    def connect(self, session: SavedSession | None = None) -> RaftClient:
        rng = random.Random(self.rng.random())
        return self.driver.cluster.client(chance=rng, timeout_seconds=3.0, session=session)

    def write(self, tag: int, timeout: float) -> None:
        told = Outcome(self.client.write(["add", tag], timeout))
        self.outcomes.setdefault(tag, []).append(told)
        self.life.tags.append(tag)
        self.life.told.append(told)

    def act(self) -> None:
        if not self.life.is_open:
            self.life = Life(self.client.session)
        match self.rng.choices(["write", "die", "cancel", "nothing"], [60, 5, 4, 30])[0]:
            case "write":
                timeout = self.rng.choice([0.3, 2.0, 6.0, 14.0])
                if self.life.tags and self.life.saved is not None:
                    # What is saved is one turn's, so that all of it can be repeated.
                    self.life.saved = None
                for _ in range(self.rng.choice([1, 1, 2, 5, 20])):
                    self.write(self.next_tag, timeout)
                    self.next_tag += 1
            case "die":
                self.die()
            case "cancel":
                if self.life.told:
                    self.rng.choice(self.life.told).deferred.cancel()
                    self.life.saved = None

    def die(self) -> None:
        """Lose the process: nobody hears what its calls come to from here on."""
        life, self.life = self.life, Life()
        for each in life.told:
            if not each.fired:
                each.deferred.addBoth(lambda _: None)
        is_repeated = life.saved is not None and life.is_open
        self.client.close(keep_session=True)
        for told in life.told:
            told.values[:] = [each for each in told.values if isinstance(each, list)]
        self.client = self.connect(life.saved if is_repeated else None)
        if is_repeated:
            for tag in life.tags:
                self.write(tag, 6.0)

    def finish(self) -> None:
        self.client.close()


def dialled_by(node: RaftService) -> list[MemorySocket]:
    """Return the connections on which `node` passes requests on to a leader."""
    others = [each for each in node.context.server.configuration.members if each.id != node.id]
    ports = {int(each.client_address.rpartition(":")[2]) for each in others}
    return [each for each in node.reactor.sockets if each.address.port in ports]


class ClientsUnderFaults(FaultDriver):
    """Three nodes and four applications on an `InProcessCluster`."""

    WEIGHTS: ClassVar = {
        "isolate": 2,
        "heal": 5,
        "crash": 1,
        "hang_disk": 2,
        "resume_disks": 8,
        "take_snapshot": 2,
        "break_connection": 6,
        "stall_connection": 3,
        "resume_connections": 6,
        "wait": 1,
        "change_delay": 58,
    }
    LEADER_SHARE = 0.7
    STEP_SECONDS = (0.0, 0.0001, 0.01, 0.03, 0.2)

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        bounds = Bounds(
            snapshot_entries=self.rng.choice([0, 15, 60]),
            trailing_entries=self.rng.choice([0, 3]),
        )
        self.cluster = InProcessCluster(
            Journal, bounds=bounds, session_limits=LIMITS, forward=seed % 2 == 1
        )
        self.applications = [Application(name, self) for name in range(1, 5)]
        self.stalled: list[MemorySocket] = []

    @property
    def nodes(self) -> list[RaftService]:
        return [node for _, node in sorted(self.cluster.nodes.items())]

    def advance(self, seconds: float) -> None:
        self.cluster.advance(seconds)

    def isolate(self, node: RaftService) -> None:
        self.cluster.cut_off(node.id)

    def heal(self, _: object = None) -> None:
        self.cluster.heal()

    def crash(self, node: RaftService) -> None:
        self.cluster.crash(node.id)
        self.cluster.restart(node.id)
        self.resume_disk(self.cluster.nodes[node.id])

    def any_host(self, node: RaftService) -> Any:
        """Return the host of `node`, or that of an application."""
        return self.rng.choice([node.reactor, *(each.client.reactor for each in self.applications)])

    def any_sockets(self, node: RaftService) -> list[MemorySocket]:
        host = self.any_host(node)
        return dialled_by(node) if host is node.reactor else list(host.sockets)

    def change_delay(self, node: RaftService) -> None:
        self.any_host(node).delay_seconds = self.rng.choice([0.0002, 0.001, 0.02])

    def break_connection(self, node: RaftService) -> None:
        if sockets := self.any_sockets(node):
            self.rng.choice(sockets).break_off(delivers_sent=self.rng.random() < 0.7)

    def stall_connection(self, node: RaftService) -> None:
        if sockets := self.any_sockets(node):
            self.stalled.append(self.rng.choice(sockets))
            self.stalled[-1].stall(True)

    def resume_connections(self, _: object = None) -> None:
        while self.stalled:
            self.stalled.pop().stall(False)

    def wait(self, _: RaftService) -> None:
        """Let enough time pass for sessions to expire."""
        self.advance(self.rng.choice([2.0, 7.0]))

    def end(self) -> None:
        """End all faults, and wait until every call has ended."""
        self.heal()
        self.resume_disks()
        self.resume_connections()
        self.cluster.advance(1.0)
        calls = [told for each in self.applications for told in each.life.told]
        self.cluster.until(lambda: self.cluster.leader and all(told.fired for told in calls), 30.0)
        for each in self.applications:
            each.finish()
        self.cluster.advance(6.0)


@cache
def outcomes_of(seed: int) -> Counter[str]:
    """Run a seed and check it; return the number of outcomes of each kind."""
    # A node draws the seed of its election timeouts from the system.
    node_seeds = patch("secrets.randbits", random.Random(seed).getrandbits)
    with node_seeds, (driver := ClientsUnderFaults(seed)).cluster:
        for _ in range(STEPS):
            for application in driver.applications:
                if driver.rng.random() < 0.5:
                    application.act()
            driver.inject_fault()
        driver.end()
        nodes = driver.nodes
        assert [node.failure for node in nodes] == [None] * 3
        journals = [node.replica.machine.applied for node in nodes]
        assert journals == [journals[0]] * 3
        assert len({node.replica.digest for node in nodes}) == 1
        assert all(not node.components.pending.order.pending_sessions for node in nodes)
        return check(driver)


def is_definite(value: Any) -> bool:
    return isinstance(value, NotApplied) or (isinstance(value, Timeout) and not value.appended)


def check(driver: ClientsUnderFaults) -> Counter[str]:
    """Hold every outcome against the journal; return how often there was which."""
    journal = driver.nodes[0].replica.machine.applied
    times = Counter(command[1] for command in journal)
    seen: Counter[str] = Counter()
    assert max(times.values()) == 1, "a command was applied twice"
    for application in driver.applications:
        own = [tag for tag in times if application.name == tag // 1_000_000]
        # The unanswered write of an application that has died may arrive after its successor's.
        own = [tag for tag in own if any(each.values for each in application.outcomes[tag])]
        assert own == sorted(own), "applied out of order"
        for tag, outcomes in application.outcomes.items():
            for told in outcomes:
                for value in told.values:
                    if isinstance(value, list):
                        assert value[1] == tag, "a result was given to another caller"
                        assert times[tag] == 1, "an acknowledged write is lost"
                        seen["applied"] += 1
                    elif is_definite(value):
                        assert not times[tag], f"{tag}: {value!r}, but it was applied"
                        seen["not"] += 1
                    else:
                        assert isinstance(value, OutcomeUnknown | Timeout), value
                        seen[type(value).__name__] += 1
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("seed", ci_and_deep(SEEDS, 2))
def test_what_clients_were_told_is_what_was_applied(seed: int) -> None:
    """S2, S7, S9: an acknowledged write counts once, a definite refusal never, the rest at most so.

    Connections break and stall, leaders fall, disks hang, sessions expire and make room, and
    applications die and repeat what they had saved.
    """
    assert outcomes_of(seed)["applied"]


def test_the_faults_have_effects() -> None:
    """The test above would pass where nothing ever went wrong."""
    seen = sum(map(outcomes_of, (2, 3, 4, 5)), Counter())
    assert seen["applied"] > 300
    assert seen["not"] > 5
    assert seen["OutcomeUnknown"] + seen["Timeout"] > 20


def test_behind_a_part_that_found_no_room_no_part_of_the_box_goes() -> None:
    """S9: it would only wait for its turn, and hold the answer up."""
    with InProcessCluster(Journal, bounds=Bounds(queued_bytes=1_500_000)) as cluster:
        leader = cluster.nodes[cluster.leader]
        service = leader.components.frontend.client_service
        session = SessionCall(cluster.run(leader.open_session()).id, 1, 1)
        Outcome(leader.write(["add", "x" * 600_000]))
        commands = [PLAIN.encode(["add", "y" * size]) for size in (1_000_000, 500_000)]
        answers: list[Any] = []
        service.write_batch(commands, 3.0, answers.append, session=session)
        (packed,) = answers
        assert [type(each) for each in unpack_results(packed)] == [Overloaded, NotAppended]
        assert leader.components.pending.order.pending_sessions == {}


def test_what_was_passed_on_over_a_link_that_breaks_is_unknown() -> None:
    """S7: the leader may have it. Before it was passed on it is definitely not applied."""
    with InProcessCluster(Journal, forward=True) as cluster:
        follower = next(node for id, node in cluster.nodes.items() if id != cluster.leader)
        opened = cluster.run(follower.open_session())
        answers: list[Any] = []

        def pass_on(number: int) -> None:
            call, commands = SessionCall(opened.id, number, number), [PLAIN.encode(["add", number])]
            service = follower.components.frontend.client_service
            service.write_batch(commands, 3.0, answers.append, session=call)
            cluster.advance(0.1)

        def break_off() -> None:
            (socket,) = dialled_by(follower)
            socket.break_off()
            cluster.advance(0.01)

        dialled_by(follower)[0].stall(True)
        pass_on(1)
        break_off()
        assert [type(each) for each in answers] == [NotAppended]
        pass_on(2)
        assert len(answers) == 2
        for node in cluster.nodes.values():
            node.context.storage.automatic = False
        pass_on(3)
        break_off()
        assert [type(each) for each in answers[2:]] == [OutcomeUnknown]
