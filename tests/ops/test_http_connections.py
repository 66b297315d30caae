"""The bounds of the HTTP server's connections, on simulated time."""

from __future__ import annotations

import resource
from typing import Any

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from raft.codec import PLAIN
from raft.codec.scanning import Steps
from raft.ops.api.server import Api
from raft.ops.http import IDLE_SECONDS, KEEP_ALIVE_SECONDS, HttpServer
from raft.ops.http_connections import LIMITS, in_turns, most_api_connections
from raft.replica.machine import Machine
from raft.transport.server.turns import ReadingTurns
from tests.fuzz.text_targets import Node

ADDRESS = IPv4Address("TCP", "127.0.0.1", 9001)
REQUEST = b"GET /health/ready HTTP/1.1\r\nHost: localhost\r\n\r\n"


class SlowNode(Node):
    """Each answer takes 10 ms of the clock, without running its delayed calls."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock

    def unready(self) -> str:
        self.clock.rightNow += 0.01
        return ""


class Visit:
    def __init__(self, has_api: bool = False, beside: Visit | None = None) -> None:
        self.clock: Any = beside.clock if beside else Clock()
        node: Any = SlowNode(self.clock)
        api = Api(node, Machine(object()), PLAIN) if has_api else None
        self.server: Any = beside.server if beside else HttpServer(node, self.clock, api)._server
        self.connection = self.server.buildProtocol(ADDRESS)
        self.transport: Any = StringTransport(ADDRESS, ADDRESS)
        self.connection.makeConnection(self.transport)

    @property
    def answers(self) -> int:
        return int(self.transport.value().count(b"HTTP/1.1 200"))


def test_pipelined_requests_are_served_a_few_in_each_turn() -> None:
    visit = Visit()
    visit.connection.dataReceived(REQUEST * 2000)
    assert (visit.answers, visit.transport.producerState) == (2, "paused")
    visit.clock.advance(0)
    assert (visit.answers, visit.transport.producerState) == (2000, "producing")


def test_no_request_is_served_while_answers_are_unread() -> None:
    visit = Visit()
    visit.transport.write = lambda _: visit.transport.producer.pauseProducing()
    visit.connection.dataReceived(REQUEST * 3)
    visit.clock.advance(1)
    assert visit.answers == 1
    del visit.transport.write
    visit.transport.producer.resumeProducing()
    visit.clock.advance(0)
    assert visit.answers == 3


@pytest.mark.parametrize("start", [b"GET /", REQUEST[:-2] + b"Content-Length: 99\r\n\r\n"])
def test_a_request_that_arrives_byte_by_byte_is_cut_off(start: bytes) -> None:
    visit = Visit()
    visit.connection.dataReceived(start)
    for _ in range(int(LIMITS.stall_seconds)):
        assert not visit.transport.disconnected
        visit.connection.dataReceived(b"a")
        visit.clock.advance(1)
    assert visit.transport.disconnected


def test_a_connection_that_is_used_stays_open() -> None:
    visit = Visit()
    for _ in range(20):
        visit.connection.dataReceived(REQUEST)
        visit.clock.advance(5)
    assert (visit.answers, visit.transport.disconnecting) == (20, False)


def test_with_the_api_a_connection_outlasts_the_pools_of_clients() -> None:
    visit = Visit(has_api=True)
    for _ in range(2):
        visit.connection.dataReceived(REQUEST)
        visit.clock.pump([IDLE_SECONDS, 3600])
    assert (visit.answers, visit.transport.disconnecting) == (2, False)
    visit.clock.advance(KEEP_ALIVE_SECONDS)
    assert visit.transport.disconnecting


@pytest.mark.parametrize("state", ["no API", "unused", "begun", "pipelined", "unread"])
def test_any_other_silence_has_the_short_limit(state: str) -> None:
    visit = Visit(has_api=state != "no API")
    if state == "unread":
        visit.transport.write = lambda _: visit.transport.producer.pauseProducing()
    if state != "unused":
        visit.connection.dataReceived(REQUEST + REQUEST[:-2] * (state == "pipelined"))
    if state == "begun":
        visit.clock.pump([IDLE_SECONDS, 60])
        visit.connection.dataReceived(b"GET /")
    assert not visit.transport.disconnecting
    visit.clock.pump([0, IDLE_SECONDS + 0.1])
    assert visit.transport.disconnecting


def test_an_idle_connection_gives_way_before_one_whose_request_is_arriving(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("raft.ops.http.most_api_connections", lambda _: 2)
    sending = Visit(has_api=True)
    idle = Visit(beside=sending)
    for each in (sending, idle):
        each.connection.dataReceived(REQUEST)
        each.clock.pump([IDLE_SECONDS, 60])
    sending.connection.dataReceived(b"GET /")
    Visit(beside=sending)
    assert (sending.transport.disconnected, idle.transport.disconnected) == (False, True)


def test_a_last_answer_that_is_never_read_is_dropped() -> None:
    visit = Visit()
    visit.connection.dataReceived(b"GET /health HTTP/1.0\r\n\r\n")
    visit.clock.advance(LIMITS.stall_seconds)
    assert visit.transport.disconnected


@pytest.mark.parametrize(("files", "most"), [(1024, 320), (5608, 1000), (16_384, 4096)])
def test_the_api_leaves_files_for_the_log_and_the_clients(
    monkeypatch: pytest.MonkeyPatch, files: int, most: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (files, files))
    assert most_api_connections(Clock()) == most


def test_work_that_waits_again_gets_one_budget_in_each_turn() -> None:
    def steps() -> Steps[None]:
        for _ in range(20):
            clock.rightNow += 1
            scheduled.append(len(clock.getDelayedCalls()))
            yield

    clock, scheduled = Clock(), list[int]()
    done = Deferred.fromCoroutine(in_turns(ReadingTurns(clock), steps()))
    clock.advance(0)
    assert (done.called, scheduled) == (True, [0] * 20)


@pytest.mark.parametrize("is_blocked", [False, True])
@pytest.mark.parametrize("step_bytes", [0, 1000])
def test_only_a_caller_that_reads_nothing_and_blocks_others_is_cut_off(
    step_bytes: int, is_blocked: bool
) -> None:
    visit = Visit(has_api=True)
    sent: Deferred[None] = Deferred()
    visit.transport.offset = 0
    visit.transport.producer.pauseProducing()
    visit.connection.fire_when_sent(sent, lambda: is_blocked)
    for _ in range(4):
        visit.transport.offset += step_bytes
        visit.clock.advance(1)
    assert visit.transport.disconnected == sent.called == (is_blocked and not step_bytes)
