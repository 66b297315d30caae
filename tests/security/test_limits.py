"""What a connection may cost before it has proved a name, and one that never reads."""

from __future__ import annotations

import pytest
from twisted.internet.defer import gatherResults
from twisted.internet.task import Clock, LoopingCall

from raft.codec import PLAIN
from raft.errors import NotAppended, Overloaded
from raft.transport.server.protocol import ClientLimits
from raft.transport.tls.handshakes import HandshakeTurns
from raft.transport.unauthenticated import ACCEPTS
from tests.node.running import until
from tests.security.crowd import Crowd
from tests.security.secured import ask, client_hello
from tests.security.tokens import TOKENS

pytestmark = [pytest.mark.integration, pytest.mark.deadline(60)]


def test_handshakes_take_short_slices_half_of_the_time_and_the_newest_first():
    """sc-N20."""
    clock, done, slices = Clock(), [], []
    turns = HandshakeTurns(clock)

    def shake(number):
        clock.rightNow += 0.0011
        done.append(number)

    for number in range(1000):
        turns.take(number, lambda number=number: shake(number))
    turns.forget(0)
    while clock.calls:
        before = len(done)
        clock.advance(clock.calls[0].getTime() - clock.seconds())
        slices.append(len(done) - before)
    assert done == [*range(999, 0, -1)]
    assert max(slices) == 2
    assert 2.1 < clock.seconds() < 2.4
    done.clear()
    for number in range(100):
        turns.take(number, lambda number=number: shake(number), is_urgent=number == 5)
    # The node was busy with its clients for a whole second.
    clock.advance(1)
    assert done == [5, *range(99, 86, -1)]


async def test_a_port_accepts_few_connections_in_a_turn(nodes):
    node = await nodes.alone()
    for port, owner in (
        (node.peer_port, node.components.network),
        (node.client_port, node.components.frontend.listener),
    ):
        with Crowd() as crowd:
            crowd.arrive([port.getHost().port], 5 * ACCEPTS)
            port.doRead()
            port.doRead()
            assert 0 < owner.counters.accepted <= 2 * ACCEPTS


async def test_the_time_for_a_greeting_covers_the_handshake(nodes):
    node = await nodes.alone(client_limits=ClientLimits(first_seconds=1.0))
    lost = []
    for port in (node.peer_port, node.client_port):
        silent, slow = await nodes.connect(port, None), await nodes.connect(port, None)
        crumbs = (bytes([each]) for each in client_hello())
        drip = LoopingCall(lambda to, rest: to.transport.write(next(rest)), slow, crumbs)
        drip.start(0.1)
        slow.lost.addCallback(lambda _, drip=drip: drip.stop())
        lost += [silent.lost, slow.lost, (await nodes.connect(port, nodes.issue("peer/a"))).lost]
    await gatherResults(lost)
    assert (
        node.components.network.counters.stalled
        == node.components.frontend.listener.counters.stalled
        == 3
    )


async def test_a_goodbye_waits_for_no_answer(nodes):
    node = await nodes.alone()
    connection = await nodes.dial(node, "reader/x")
    connection.transport.pauseProducing()
    next(iter(node.components.frontend.listener._connections)).finish("goodbye")
    await until(lambda: not node.components.frontend.listener.connection_count)
    connection.transport.resumeProducing()


@pytest.mark.parametrize("pairs", [{"a": "x" * 5000}, {f"k{n}": "" for n in range(70)}])
async def test_strangers_send_small_boxes_only(nodes, pairs):
    nodes.set_access(TOKENS)
    node = await nodes.alone()
    for port, who in (
        *((node.client_port, None), (node.client_port, nodes.nameless)),
        *((node.peer_port, None), (node.peer_port, nodes.issue("admin/x"))),
    ):
        assert isinstance(await ask(await nodes.connect(port, who), "Hello", **pairs), NotAppended)
    assert (
        node.components.network.counters.malformed
        == node.components.frontend.listener.counters.malformed
        == 2
    )
    known = await nodes.connect(node.client_port, nodes.issue("reader/x"))
    assert b"status" in await ask(known, "Status", **pairs)


async def test_a_handshake_has_few_bytes(nodes, logged_texts):
    connection = await nodes.connect((await nodes.alone()).client_port, None)
    # A ClientHello that announces 128,000 bytes, in records of 16,000.
    body = b"\1\1\xf4\0" + bytes(112_000 - 4)
    for at in range(0, len(body), 16_000):
        connection.transport.write(b"\x16\3\1\x3e\x80" + body[at : at + 16_000])
    await until(lambda: any("handshake has more than" in text for text in logged_texts))


async def test_strangers_make_room_and_a_verified_certificate_stays(nodes):
    node = await nodes.alone(client_limits=ClientLimits(unauthenticated=4, first_seconds=60))
    proven = await nodes.connect(node.client_port, nodes.issue("reader/x"))
    await until(
        lambda: any(each.is_proven for each in node.components.frontend.listener._connections)
    )
    strangers = [await nodes.connect(node.client_port, None) for _ in range(10)]
    await until(lambda: [each.is_open for each in strangers] == [False] * 6 + [True] * 4)
    assert b"status" in await ask(proven, "Status")
    await nodes.dial(node, "reader/y")


@pytest.mark.parametrize("who", ["reader/x", None])
async def test_answers_wait_for_a_client_that_does_not_read(nodes, who):
    node = await nodes.alone(allow_plaintext=True)
    await node.write(["set", "k", bytes(200_000)])
    connection, query = await nodes.dial(node, who), PLAIN.encode(["get", "k"])
    (served,) = node.components.frontend.listener._connections
    connection.transport.pauseProducing()
    asked = [connection.read_batch([query], 50_000) for _ in range(400)]
    await until(lambda: served.is_paused and not node.components.pending.reads.waiting_bytes)
    assert served.queued_bytes < 20 << 20
    assert b"status" in await ask(await nodes.dial(node, who), "Status")
    connection.transport.resumeProducing()
    answers = [got for (got,) in await gatherResults(asked, consumeErrors=True)]
    # A node on a busy machine tells a client to ask some of them again.
    assert {len(got) for got in answers if not isinstance(got, Overloaded)} == {200_000}


async def test_each_step_of_a_handshake_waits_for_its_turn(nodes, monkeypatch):
    """sc-N20."""
    node, steps = await nodes.alone(), []
    monkeypatch.setattr(node.tls.turns, "take", lambda _, step, __: steps.append(step))
    for port in (node.peer_port, node.client_port):
        connection = await nodes.connect(port, nodes.issue("peer/a"))
        for has_answer in (False, True):
            await until(lambda: steps)
            assert connection.tls.is_done is has_answer
            steps.pop()()
