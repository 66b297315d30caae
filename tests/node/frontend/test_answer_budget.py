"""A node keeps the answers that its clients have not taken within one budget."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.error import ConnectionLost
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from raft.codec import PLAIN
from raft.node import assembly
from raft.testing import InProcessCluster
from raft.transport.arguments import pack_commands
from raft.transport.boxes import Box, BoxParser, encode_box, gather

MIB = 1 << 20
BUDGET_BYTES = 8 * MIB
VALUE = bytes(500_000)


class Reader(StringTransport):
    """A client whose transport is full after any large write, until `take` is called."""

    def __init__(self, cluster: InProcessCluster) -> None:
        super().__init__()
        self.cluster, self.boxes, self.parser = cluster, list[Box](), BoxParser(64 * MIB, 2000)
        self.connection = cluster.nodes["n1"].components.frontend.listener.admit("")
        self.connection.makeConnection(self)

    def write(self, data: bytes) -> None:
        self.parser.feed(data, self.boxes.append)
        if len(data) > 64 << 10:
            self.connection.pauseProducing()

    def abortConnection(self) -> None:
        lost = Failure(ConnectionLost())
        self.cluster.nodes["n1"].reactor.callLater(0, self.connection.connectionLost, lost)

    def take(self) -> None:
        if self.connection.is_paused:
            self.connection.resumeProducing()

    def ask(self, command: bytes, query: Any, count: int = 1, **more: bytes) -> Reader:
        encoded = PLAIN.encode(query)
        body = (b"query", encoded) if command == b"Wait" else (b"queries", pack_commands([encoded]))
        pairs = {b"timeout_ms": b"20000"} | {key.encode(): each for key, each in more.items()}
        box = encode_box([(b"_ask", b"1"), (b"_command", command), body, *pairs.items()])
        self.connection.dataReceived(box * count)
        return self

    @property
    def values(self) -> int:
        return sum(VALUE in gather(box, b"results") for box in self.boxes if b"_answer" in box)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[InProcessCluster]:
    monkeypatch.setattr(assembly, "memory_limit_bytes", lambda: 128 * MIB)
    with InProcessCluster(nodes=1) as made:
        coordination = made.coordination()
        made.run(made.client().write(["limits", {"value_bytes": MIB}]))
        made.run(coordination.set("small", 1))
        made.run(coordination.set("large", VALUE))
        yield made


READ = b"Read", ["get", "large"]
WAIT = b"Wait", ["changes", "large", 0, 10]
KINDS = [(READ, {}), (READ, {"consistency": b"local"}), (WAIT, {})]


@pytest.mark.parametrize(("asked", "terms"), KINDS)
def test_many_readers_queue_for_the_budget_and_all_get_their_answer(cluster, asked, terms):
    readers = [Reader(cluster).ask(*asked, **terms) for _ in range(60)]
    for _ in range(20):
        cluster.advance(0.01)
        assert sum(each.connection.is_paused for each in readers) * len(VALUE) <= BUDGET_BYTES + MIB
        for each in readers:
            each.take()
    assert [each.values for each in readers] == [1] * 60


def test_many_watches_of_one_client_do_not_get_its_connection_closed(cluster):
    reader = Reader(cluster).ask(*WAIT, count=100)
    for _ in range(100):
        cluster.advance(0.001)
        assert reader.connection.queued_bytes <= BUDGET_BYTES + MIB
        reader.take()
    assert reader.values == 100


def test_one_client_that_does_not_read_delays_no_other(cluster):
    stalled = Reader(cluster).ask(*READ, count=40)
    cluster.advance(0.1)
    other = Reader(cluster).ask(*READ)
    cluster.advance(0.01)
    assert other.values == 1
    cluster.advance(10)
    assert stalled.connection.is_open


def stalled_readers(cluster: InProcessCluster) -> list[Reader]:
    """Return clients that use up the budget."""
    readers = [Reader(cluster).ask(*READ) for _ in range(8)]
    cluster.advance(0.1)
    assert all(each.connection.is_paused for each in readers)
    return readers


def test_small_answers_and_embedded_reads_do_not_wait(cluster):
    stalled_readers(cluster)
    large = Reader(cluster).ask(*READ)
    small = Reader(cluster).ask(b"Read", ["get", "small"]).ask(b"Wait", ["changes", "small", 0, 9])
    embedded = cluster.nodes["n1"].read(["get", "large"])
    cluster.advance(0.01)
    assert (large.boxes, [b"_answer" in box for box in small.boxes]) == ([], [True, True])
    assert embedded.result[0] == VALUE


def test_clients_that_do_not_read_are_closed_only_as_far_as_others_need_it(cluster):
    stalled = stalled_readers(cluster)
    cluster.advance(4.9)
    assert all(each.connection.is_open for each in stalled)
    waiting = Reader(cluster).ask(*READ)
    cluster.advance(1.1)
    assert (waiting.values, sum(each.connection.is_open for each in stalled)) == (1, 7)


@pytest.mark.parametrize(("asked", "code"), [(READ, b"TIMEOUT"), (WAIT, b"OVERLOADED")])
def test_a_request_that_gets_no_budget_in_time_names_the_cause(cluster, asked, code):
    stalled_readers(cluster)
    late = Reader(cluster).ask(*asked, timeout_ms=b"500")
    cluster.advance(1.1)
    (box,) = late.boxes
    assert box[b"_error_code"] == code
    assert b"clients to take earlier answers" in box[b"_error_description"]


def test_a_stop_answers_the_waits_that_are_held(cluster):
    stalled_readers(cluster)
    late = Reader(cluster).ask(*WAIT)
    cluster.advance(0.1)
    cluster.nodes["n1"].components.frontend.parked.stop()
    cluster.advance(0.01)
    assert [box[b"_error_code"] for box in late.boxes] == [b"NODE_STOPPED"]
