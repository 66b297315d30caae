"""Another thread writes to peers while the reactor's thread is blocked."""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted

from raft.core.messages import AppendEntries, AppendEntriesResult, Entries, KeepAlive
from raft.transport import wire
from raft.transport.boxes import BoxParser
from raft.transport.peer.incoming import Assembly
from raft.transport.tls.node_side import NodeTls
from tests.security.secured import SecuredNodes
from tests.transport.conftest import Node

KEEPALIVE = KeepAlive(3, leads=True)


@pytest_twisted.async_yield_fixture(params=["plaintext", "tls"])
async def pair(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[tuple[Node, Node]]:
    """Two connected networks; the socket of the first takes few bytes at a time."""
    from twisted.internet import reactor

    made, files, contexts = (Node("a"), Node("b")), SecuredNodes(tmp_path), []
    for node in made:
        if request.param == "tls":
            own = files.files(files.issue(f"peer/{node.id}"))
            contexts.append(NodeTls(reactor, own, node.id, False, lambda _: True))
            node.network.secure(contexts[-1])
        await node.listen()
    await made[0].reach(made[1])
    connection(made[0]).transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
    yield made
    for node in made:
        await node.network.stop()
    for tls in contexts:
        tls.stop()


def connection(node: Node) -> Any:
    return node.network._links["b"].ready


def stall(node: Node, keepalives: int = 1) -> bool:
    """Block the reactor while a thread sends keepalives; return whether bytes still wait."""

    def send() -> bool:
        for _ in range(keepalives):
            node.network.stalled.send("b", KEEPALIVE)
            node.network.stalled.send("nobody", KEEPALIVE)
            is_waiting = node.network.stalled.flush()
        return is_waiting

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(send).result()


@pytest.mark.integration
async def test_a_keepalive_leaves_without_the_reactor(pair, until) -> None:
    a, b = pair
    assert not stall(a)
    (incoming,) = b.network._incoming
    incoming.transport.socket.settimeout(10)
    assert incoming.transport.socket.recv(1, socket.MSG_PEEK)
    incoming.transport.socket.setblocking(False)
    a.network.stalled.end()
    await until(lambda: b.received)
    assert (b.received, b.contacts) == ([("a", KEEPALIVE, b"", None)], [])


@pytest.mark.integration
@pytest.mark.parametrize("size", [1 << 20, 3 << 20])
async def test_keepalives_damage_no_message_that_is_half_written(pair, until, size: int) -> None:
    a, b = pair
    sent = [os.urandom(size) for _ in range(4)]
    for sequence, records in enumerate(sent, 1):
        a.network.send("b", AppendEntries(3, 0, 0, Entries(1), 0, sequence), records)
    a.network.flush()
    waited = []

    def has_all() -> bool:
        return sum(bool(each[2]) for each in b.received) == len(sent)

    def stall_again() -> bool:
        waited.append(stall(a))
        a.network.stalled.end()
        return has_all()

    await until(stall_again)
    await until(lambda: b.order.count(KEEPALIVE) == len(waited))
    assert any(waited)
    assert [each[2] for each in b.received if each[2]] == sent
    assert b.network.counters.malformed == 0


@pytest.mark.integration
async def test_the_reactor_sends_what_a_full_socket_has_not_taken(pair, until) -> None:
    a, b = pair
    count = 100
    while not stall(a, 100):
        count += 100
    a.network.stalled.end()
    await until(lambda: len(b.received) == count)


@pytest.mark.integration
async def test_nothing_is_written_to_a_connection_that_closes(pair, until) -> None:
    a, b = pair
    connection(a).finish("it is dropped")
    assert not stall(a)
    a.network.stalled.end()
    await until(lambda: ("disconnected", "b") in a.events)
    assert b.received == []


@pytest.mark.integration
async def test_a_keepalive_ends_the_backoff_of_the_dial_to_its_sender(pair, until) -> None:
    a, b = pair
    port = a.port.getHost().port
    await a.port.stopListening()
    b.network.set_peers({"a": a.address})
    link = b.network._links["a"]
    await until(lambda: link._retry)
    link._retry.reset(3600)
    await a.listen(port)
    stall(a)
    await until(lambda: b.network.is_connected("a"))


def as_earlier_releases_read(octets: bytes) -> dict[bytes, bytes]:
    boxes: list[dict[bytes, bytes]] = []
    BoxParser().feed(octets, boxes.append)
    (box,) = boxes
    del box[b"keepalive"]
    return box


def test_earlier_releases_take_a_keepalive_as_a_sign_of_life() -> None:
    refusal = as_earlier_releases_read(wire.encode(KeepAlive(3, leads=False)))
    assert wire.decode(refusal)[0] == AppendEntriesResult(3, False, 0, 0, 0)
    fragment = as_earlier_releases_read(wire.encode(KEEPALIVE))
    assert wire.decode_fragment(fragment) == wire.Fragment(3, 0, 0, b"")


@pytest.mark.integration
async def test_a_keepalive_continues_the_fragments_that_earlier_releases_assemble(pair) -> None:
    a, _ = pair
    a.network.send("b", AppendEntries(3, 0, 0, Entries(1), 0, 7), bytes(8 << 20))
    a.network.flush()
    offset, assembly = connection(a)._ordered[0].offset, Assembly()
    assembly.add(wire.Fragment(3, 7, 0, bytes(offset)), 8 << 20)
    box = as_earlier_releases_read(connection(a)._encode_keepalive(KEEPALIVE))
    assembly.add(wire.decode_fragment(box), 8 << 20)
    assert assembly.size_bytes == offset > 0
    connection(a).abandon("the test is over")
