"""What takes longer than an election timeout allows is measured and told."""

from __future__ import annotations

import math
import re
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.logger import LogLevel, globalLogPublisher

from raft.core.configuration import Member
from raft.core.progress import Progress
from raft.core.roles import Leader
from raft.core.server import Options
from raft.machines.kv import KeyValueStore
from raft.node.context import Serving
from raft.node.health.slowness import BEATS, QUIET_SECONDS, SlownessWatch, better_timeout
from raft.node.service import RaftService
from raft.node.status import leaderless_reason
from raft.node.turn.alarm import Alarm
from raft.storage.files import RealFiles
from raft.storage.wal.log import WriteAheadLog
from tests.core.cluster import build, newcomer
from tests.node.running import Nodes, until
from tests.node.world import a_context

T = 0.4


class Lines:
    """What is logged while a test runs."""

    def __init__(self) -> None:
        self.events: list[Any] = []

    def of(self, level: LogLevel) -> list[str]:
        return [
            str(event["log_format"]).format_map(event)
            for event in self.events
            if event["log_level"] is level and event["log_namespace"].startswith("raft.")
        ]


@pytest.fixture
def lines() -> Iterator[Lines]:
    found = Lines()
    globalLogPublisher.addObserver(found.events.append)
    yield found
    globalLogPublisher.removeObserver(found.events.append)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


def beating(
    clock: Clock, state: object = None, connected: bool = True
) -> tuple[SlownessWatch, Any]:
    """Return a watch on a clock, and the saves under way."""
    server = build()
    if state is not None:
        server.state = state
    options = Options(election_timeout_seconds=T, heartbeat_seconds=T / 5)
    context = a_context(server, clock, options=options)
    context.network.links = {"b"} if connected else set()
    saves: list[Any] = []
    watch = SlownessWatch(context, Serving(context.turns, 1.0, is_begun=True), saves)

    def turn() -> None:
        watch.check()
        alarm.set(watch.due)

    alarm = Alarm(clock, clock.seconds, turn, stalled=watch.stalled)
    alarm.set(T / BEATS)
    return watch, saves


def test_what_is_in_time_is_not_told(lines: Lines) -> None:
    """A watch of an idle node counts nothing."""
    clock = Clock()
    watch, saves = beating(clock)
    for save in range(40):
        saves[:] = [(save, 0, None)] if save % 3 else []
        clock.advance(T / BEATS)
    assert (watch.stalls.count, watch.saves.count, watch.silences.count) == (0, 0, 0)
    assert lines.of(LogLevel.warn) == []


def test_a_process_that_stood_still_is_told_with_what_it_took(lines: Lines) -> None:
    """sc-P6."""
    clock = Clock()
    watch, _ = beating(clock)
    clock.advance(3 * T)
    assert watch.stalls.count == 1
    assert watch.stalls.longest_seconds == pytest.approx(3 * T - T / BEATS)
    (line,) = lines.of(LogLevel.warn)
    assert "stalled for 1.12 s" in line
    assert "the election timeout is 0.4 s" in line


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_the_rest_of_a_start_is_no_stall(nodes: Nodes) -> None:
    """The node has started, and its process still has to."""
    node = nodes.start("a", first_members=(Member("a", "", "tcp:127.0.0.1:1"),), cluster_id="c")
    threading.Event().wait(1.5)
    await node.when_leader()
    assert node.components.health.slowness.stalls.longest_seconds < 1.0


def test_a_long_turn_that_makes_the_timer_late_is_one_stall() -> None:
    clock = Clock()
    watch, _ = beating(clock)
    clock.rightNow += 3 * T
    watch.check(3 * T)
    clock.advance(0)
    assert watch.stalls.count == 1


def test_a_disk_that_is_too_slow_for_the_election_timeout_is_told(lines: Lines) -> None:
    """sc-K6: with what was measured, and an election timeout that would do."""
    clock = Clock()
    watch, saves = beating(clock)
    saves[:] = [(7, 0, None)]
    for _ in range(6):
        clock.advance(T / BEATS)
    (line,) = lines.of(LogLevel.warn)
    assert "a write to the disk has been pending for at least 0.24 s" in line
    assert f"timings.election_timeout to {better_timeout(0.24):g}" in line
    assert watch.saves.longest_seconds == pytest.approx(T)


def test_saves_that_follow_each_other_are_not_one_slow_save() -> None:
    clock = Clock()
    watch, saves = beating(clock)
    for save in range(1, 30):
        saves[:] = [(save, 0, None)]
        clock.advance(T / BEATS)
    assert watch.saves.count == 0


@pytest.mark.parametrize(("connected", "answered", "counted"), [(1, 1, 1), (0, 1, 0), (1, 0, 0)])
def test_a_network_that_is_too_slow_for_the_election_timeout_is_told(
    connected: int, answered: int, counted: int, lines: Lines
) -> None:
    """sc-K6: of members that are connected, and have answered before."""
    clock = Clock()
    progress = Progress(1, 0.0, acked_sequence=answered)
    watch, _ = beating(clock, Leader({"b": progress}, 1, math.inf), bool(connected))
    # The first sees the connection; one is a heartbeat, for which an answer may wait.
    for _ in range(5):
        clock.advance(T / BEATS)
    assert watch.silences.count == counted
    assert ["no answer for 0.24 s from b" in line for line in lines.of(LogLevel.warn)] == (
        [True] * counted
    )


def test_silence_counts_from_the_connection_on(lines: Lines) -> None:
    """sc-K6: a follower that was restarted could not answer, and its network is well."""
    clock, links = Clock(), {"b"}
    progress = Progress(1, 0.0, acked_sequence=1)
    watch, _ = beating(clock, Leader({"b": progress}, 1, math.inf))
    watch.context.network.links = links
    for beat in range(60):
        links ^= {"b"} if beat in (2, 58) else set()
        clock.advance(T / BEATS)
    progress.heard(clock.seconds(), 2)
    clock.advance(T / BEATS)
    assert watch.silences.count == 0
    assert lines.of(LogLevel.warn) == []


@pytest.mark.parametrize(("trip", "is_told"), [(0.3, False), (1.2, True)])
def test_members_that_are_too_far_away_for_the_election_timeout_are_told(
    trip: float, is_told: bool, lines: Lines
) -> None:
    """sc-K6: while all is well; `trip` is in election timeouts."""
    clock = Clock()
    progress = Progress(1, 0.0)
    leader = Leader({"b": progress}, 1, math.inf, sequence=1)
    watch, _ = beating(clock, leader)
    for _ in range(100):
        clock.advance(T / BEATS)
        leader.sequence += 1
        clock.callLater(trip * T, progress.heard, clock.seconds() + trip * T, leader.sequence)
    assert bool(watch.trips.count) is is_told
    assert watch.trips.longest_seconds <= trip * T
    told = [
        re.search(r"a round trip to b takes at least 0\.\d+ s", line) is not None
        for line in lines.of(LogLevel.warn)
    ]
    assert told == [True] * is_told
    assert watch.silences.count == 0


def advised(lines: Lines) -> list[float]:
    found = re.findall(r"election_timeout to ([\d.]+)", " ".join(lines.of(LogLevel.warn)))
    return [float(each) for each in found]


@pytest.mark.parametrize(
    ("leader", "connected", "is_advised"), [("b", 1, False), (None, 1, True), (None, 0, False)]
)
def test_a_followers_own_delay_gets_advice_only_in_an_election(
    leader: str | None, connected: int, is_advised: bool, lines: Lines
) -> None:
    clock = Clock()
    watch, saves = beating(clock, connected=bool(connected))
    watch.context.server.become_follower(leader)
    clock.advance(3.2)
    saves[:] = [(7, 0, None)]
    clock.pump([T / BEATS] * 6)
    assert len(lines.of(LogLevel.warn)) == 2
    assert len(advised(lines)) == 2 * is_advised


@pytest.mark.parametrize("is_deposed", [False, True])
def test_a_leaders_own_stall_gets_advice(is_deposed: bool, lines: Lines) -> None:
    clock = Clock()
    watch, _ = beating(clock, Leader({"b": Progress(1, 0.0)}, 1, math.inf))
    clock.advance(T / BEATS)
    if is_deposed:
        watch.context.server.become_follower("b")
    clock.advance(3.2)
    assert advised(lines) == [better_timeout(3.2 - T / BEATS)]


@pytest.mark.parametrize("later_trip", [1.2 * T, math.inf], ids=["far away", "silent"])
def test_a_silent_follower_gets_advice_only_when_the_majority_is_slow(
    later_trip: float, lines: Lines
) -> None:
    """The advice then fits the member that completes the majority, and not the slowest one."""
    clock = Clock()
    progress = {id: Progress(1, 0.0, acked_sequence=1) for id in "bc"}
    leader = Leader(progress, 1, math.inf, sequence=1)
    watch, _ = beating(clock, leader)
    watch.context.network.links = {"b", "c"}
    for trip in (0.0, later_trip):
        assert advised(lines) == []
        for _ in range(50):
            leader.sequence += 1
            clock.callLater(trip, progress["c"].heard, clock.seconds() + trip, leader.sequence)
            clock.advance(T / BEATS)
    assert "no answer for 0.24 s from b" in lines.of(LogLevel.warn)[0]
    assert 0 < max(advised(lines)) < 5 * T


def test_a_matter_is_told_once_in_a_while_and_counted_always(lines: Lines) -> None:
    """A fault that lasts does not fill the log."""
    clock = Clock()
    watch, saves = beating(clock)
    saves[:] = [(1, 0, None)]
    beats = int(2.5 * QUIET_SECONDS / (T / BEATS))
    for _ in range(beats):
        clock.advance(T / BEATS)
    assert len(lines.of(LogLevel.warn)) == 3
    assert watch.saves.count > beats / 2


class SlowQuery(KeyValueStore):
    """Thinks about each query for longer than an election timeout."""

    def query(self, query: Any) -> Any:
        until = time.monotonic() + 0.5
        while time.monotonic() < until:
            pass
        return super().query(query)


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_machine_that_blocks_the_reactor_shows_in_the_status(nodes: Nodes) -> None:
    """sc-P6: how long it stood still at most, and how often."""
    node = nodes.start(
        "a", SlowQuery(), options=Options(heartbeat_seconds=0.05, election_timeout_seconds=0.3)
    )
    await node.set_configuration([Member("a", "", "tcp:127.0.0.1:1")])
    await node.when_leader()
    assert node.status()["stall_count"] == 0
    await node.read(["get", "k"])
    await until(lambda: node.status()["stall_count"])
    assert float(str(node.status()["stall_longest_seconds"])) > 0.2


class HangingFiles(RealFiles):
    """Real files, but a sync waits while they are not open for syncs."""

    def __init__(self) -> None:
        super().__init__()
        self.open_for_syncs = threading.Event()
        self.open_for_syncs.set()

    def pwrite_synced(self, *_: Any) -> int:
        return 0

    def fdatasync(self, fd: int) -> None:
        self.open_for_syncs.wait(10)
        super().fdatasync(fd)


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_disk_that_hangs_shows_in_the_status(nodes: Nodes) -> None:
    """sc-K6: while it hangs, and not only afterwards."""
    files = HangingFiles()
    node = RaftService(
        nodes.settings("a"),
        KeyValueStore(),
        make_storage=lambda settings, _: WriteAheadLog(settings.data_directory, files),
    )
    nodes.all["a"] = node
    node.startService()
    await node.set_configuration([Member("a", "", "tcp:127.0.0.1:1")])
    await node.when_leader()
    written = node.write(["set", "k", 1])
    await written
    files.open_for_syncs.clear()
    held = node.write(["set", "k", 2])
    held.addErrback(lambda _: None)
    try:
        await until(lambda: node.status()["slow_save_count"])
    finally:
        files.open_for_syncs.set()


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_node_tells_what_it_read_and_where_its_file_and_its_log_differ(
    nodes: Nodes, lines: Lines
) -> None:
    """sc-K5, sc-O10."""
    node = nodes.start("a")
    here = Member("a", "", "tcp:127.0.0.1:1")
    await node.set_configuration([here])
    await node.when_leader()
    await node.write(["set", "k", 1])
    cluster_id = node.identity.cluster_id
    await nodes.stop()
    lines.events.clear()
    other = Member("b", "", "tcp:127.0.0.1:2")
    nodes.start("a", first_members=(here, other), cluster_id=cluster_id)
    (told,) = [line for line in lines.of(LogLevel.info) if "starts with" in line]
    assert re.match(r"a starts with (\d+) entries, up to \1, and a snapshot up to 0, read in", told)
    (warned,) = [line for line in lines.of(LogLevel.warn) if "[[members]]" in line]
    assert "b is in the file alone" in warned
    assert "The cluster's members apply" in warned


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_the_status_says_why_there_is_no_leader(nodes: Nodes) -> None:
    """sc-E6: no cluster, no majority in reach, or voters that refuse; nothing where one leads."""
    node = nodes.start("a")
    assert "belongs to no cluster" in str(node.status()["leaderless_reason"])
    b = nodes.start("b")
    await node.set_configuration([nodes.member(node), nodes.member(b)])
    await node.when_leader()
    assert node.status()["leaderless_reason"] == ""
    await b.stopService()
    await until(lambda: node.leader() is None)
    await until(
        lambda: (
            node.status()["leaderless_reason"]
            == "no quorum: it reaches 1 of 2 voters (unreachable: b)"
        )
    )


def test_a_status_says_that_a_damaged_log_keeps_a_server_from_elections() -> None:
    """D1, sc-F28: it was told to found a cluster, or that it waits for others as any follower."""
    owed = "up to entry 6 of term 3, it stands for no election"
    for server, expected in (
        (newcomer("a", term=3, lost=(3, 6)), "its log was damaged: "),
        (build("a", [1, 1], term=3, lost=(3, 6)), "it reaches 3 of 3 voters; its log was"),
    ):
        reason = leaderless_reason(a_context(server, Clock()), False, ())
        assert reason.startswith(expected)
        assert owed in reason
