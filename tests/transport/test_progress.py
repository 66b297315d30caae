"""Bytes that move in either direction are a sign of life, on simulated time."""

from __future__ import annotations

import socket
import sys
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from raft.core.messages import AppendEntries, Entries
from raft.errors import Timeout
from raft.runtime.twisted_internals import unread_bytes, unsent_bytes
from raft.transport import commands, wire
from raft.transport.boxes import BOX_BYTES, BoxParser, close_box, encode_box, pair
from raft.transport.client.boxes import hello_box
from raft.transport.client.protocol import ClientConnection
from raft.transport.connection import Counters
from raft.transport.handshake import Handshake, Identity
from raft.transport.peer.incoming import Incoming, IncomingHooks
from raft.transport.peer.outgoing import Outgoing
from raft.transport.progress import progress_box
from raft.transport.server.listener import ClientListener
from tests.transport.sockets import Echo

LARGE = bytes(1_000_000)
HELLO = pair(b"_ask", b"h") + hello_box("")
PLAIN_HELLO = HELLO.replace(pair(b"progress", b"True"), b"")
WRITE = close_box(pair(b"_ask", b"7") + pair(b"_command", b"Write"), b"commands", LARGE)
REPORT = {b"_command": b"Progress", b"request": b"7"}


def served(hello=HELLO):
    clock, transport = Clock(), StringTransport()
    listener = ClientListener(clock, Identity("cluster", "a", "i"), Echo())
    listener.reading.has_time = lambda: True
    connection = listener.admit("")
    connection.makeConnection(transport)
    connection.dataReceived(hello)
    clock.advance(0)
    transport.clear()
    return clock, connection, transport


def dialled():
    connection = ClientConnection(clock := Clock())
    connection.makeConnection(transport := StringTransport())
    connection.has_handshake, connection.handshake = True, Handshake(1, "", "a", "", progress=True)
    return clock, connection, transport


def feed(clock, connection, stream, step_bytes, count, seconds=1.0):
    for at in range(0, count * step_bytes, step_bytes):
        connection.dataReceived(stream[at : at + step_bytes])
        clock.advance(seconds)


def boxes_in(transport):
    BoxParser().feed(transport.value(), (boxes := []).append)
    return boxes


@pytest.mark.parametrize(("step_bytes", "is_cut"), [(1000, False), (10, True)])
def test_a_request_may_take_long_unless_it_is_a_trickle(step_bytes, is_cut):
    clock, connection, transport = served()
    feed(clock, connection, WRITE, step_bytes, 40)
    assert transport.disconnected == is_cut


@pytest.mark.parametrize(("step_bytes", "is_cut"), [(1000, False), (0, True)])
def test_a_response_may_take_long_while_it_is_read(step_bytes, is_cut):
    clock, connection, transport = served()
    transport.dataBuffer, transport.offset = LARGE, 0
    connection.pauseProducing()
    for _ in range(40):
        transport.offset += step_bytes
        clock.advance(1)
    assert transport.disconnected == is_cut


@pytest.mark.parametrize(("hello", "is_cut"), [(HELLO, False), (PLAIN_HELLO, True)], ids="ny")
@pytest.mark.skipif(sys.platform == "win32", reason="it does not show its buffers")
def test_the_reports_of_a_client_count_although_a_proxy_takes_nothing(hello, is_cut):
    clock, connection, transport = served(hello)
    transport.socket, other = socket.socketpair()
    with transport.socket, other:
        connection.pauseProducing()
        for _ in range(40):
            other.send(progress_box())
            clock.advance(1)
    assert transport.disconnected == is_cut


@pytest.mark.skipif(sys.platform != "linux", reason="others do not show the unsent bytes")
def test_bytes_in_the_kernel_have_not_moved():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.send(bytes(5000))
        assert unsent_bytes(SimpleNamespace(socket=ours)) >= 5000
        assert unread_bytes(SimpleNamespace(socket=theirs)) == 5000
        theirs.recv(5000)
        assert unsent_bytes(SimpleNamespace(socket=ours)) == 0


@pytest.mark.parametrize(
    ("hello", "seconds", "count"),
    [(HELLO, 1.0, 9), (HELLO, 0.001, 0), (PLAIN_HELLO, 1.0, 0)],
    ids=["slow", "quick", "not asked for"],
)
def test_a_node_reports_a_slow_request_to_a_client_that_has_asked_for_it(hello, seconds, count):
    clock, connection, transport = served(hello)
    feed(clock, connection, WRITE, 1000, 10, seconds)
    assert boxes_in(transport) == [REPORT] * count


@pytest.mark.parametrize(("hello", "is_cut"), [(HELLO, False), (PLAIN_HELLO, True)], ids="ny")
def test_a_node_accepts_reports_only_after_they_were_announced(hello, is_cut):
    _, connection, transport = served(hello)
    connection.dataReceived(progress_box())
    assert (transport.disconnected, transport.value()) == (is_cut, b"")


def test_a_client_reports_a_slow_response():
    clock, connection, transport = dialled()
    connection.handshake = Handshake(1, "", "a", "")
    feed(clock, connection, close_box(pair(b"_answer", b"1"), b"results", LARGE), 1000, 4)
    assert transport.value() == progress_box() * 3


@pytest.mark.parametrize(
    "part", [progress_box(b"1"), encode_box([(b"_answer", b"1")])[:-1]], ids=["up", "down"]
)
@pytest.mark.parametrize("is_awaited", [True, False])
def test_only_a_transfer_for_which_a_caller_waits_is_progress(part, is_awaited):
    clock, connection, _ = dialled()
    asked = connection.call(commands.Status).addErrback(lambda _: None)
    if not is_awaited:
        asked.cancel()
    clock.advance(1)
    connection.dataReceived(part)
    assert (connection.progressed_at == 1) == is_awaited


def test_progress_renews_the_timeout_of_a_chunk_but_not_that_of_a_caller():
    clock, connection, _ = dialled()
    ended = {}

    def record(failure, name):
        failure.trap(Timeout)
        ended[name] = clock.seconds()

    connection.call(commands.BackupPiece, 3, name="n", number=0).addErrback(record, "chunk")
    connection.call(commands.Status, 3).addErrback(record, "caller")
    feed(clock, connection, close_box(pair(b"_answer", b"1"), b"piece", LARGE), 1000, 11)
    clock.pump([1] * 5)
    assert ended == {"caller": 3, "chunk": 13}


def kernel_timeouts(transport):
    """Return the list of the milliseconds that are set as `TCP_USER_TIMEOUT` from here on."""
    values = []
    transport.getHandle = lambda: SimpleNamespace(setsockopt=lambda *it: values.append(it[2]))
    return values


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="Linux has this option")
def test_a_connection_is_closed_if_only_an_abandoned_response_is_arriving():
    _, connection, transport = dialled()
    asked = connection.call(commands.Status).addErrback(lambda _: None)
    connection.dataReceived(pair(b"_answer", b"1"))
    asked.cancel()
    assert transport.disconnecting


def test_the_kernel_gives_up_no_request_whose_progress_is_reported():
    clock, connection, transport = dialled()
    timeouts = kernel_timeouts(transport)
    for _ in range(20):
        connection.dataReceived(progress_box())
        clock.advance(1)
    assert timeouts == [0]
    clock.advance(4)
    assert timeouts == [0, 10_000]


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="Linux has this option")
def test_a_full_connection_is_kept_while_its_peer_answers(monkeypatch):
    monkeypatch.setattr("raft.transport.peer.outgoing.is_backed_up", lambda _: True)
    connection = Outgoing(
        "b", lambda: Identity("c", "a", "i"), None, int, None, Counters(), 0, None
    )
    connection.makeConnection(transport := StringTransport())
    connection.has_handshake, timeouts = True, kernel_timeouts(transport)
    connection.pauseProducing()
    for now in range(32):
        assert not transport.disconnected
        connection.check_backlog(now < 22, now, 2.0)
        connection.tick(2, 30, 10)
        assert timeouts == ([0] if now < 22 else [0, 2000])
    assert transport.disconnected


def test_the_parts_of_a_message_count_as_contact_with_the_leader():
    clock, contacts = Clock(), []
    events = SimpleNamespace(
        receive=None, receive_alone=None, fragment_received=lambda *it: contacts.append(it)
    )
    connection = Incoming(IncomingHooks(None, None, None, events, 0, clock.seconds), Counters())
    connection.makeConnection(StringTransport())
    connection.has_handshake, connection.speaker = True, "a"
    connection.parser.limit_bytes = BOX_BYTES
    message = wire.encode_append(AppendEntries(5, 0, 0, Entries(1), 0, 1), LARGE)
    feed(clock, connection, message, 1000, 4)
    assert contacts == [("a", 5)] * 3
