"""A new client's first write takes two round trips."""

from __future__ import annotations

import pytest
from pytest_twisted import ensureDeferred
from twisted.internet.defer import Deferred

from raft.client import RaftClient
from raft.node.frontend.forwarding import Forwarder
from raft.transport.client.protocol import ClientConnection
from tests.node.running import Nodes, until

pytestmark = [pytest.mark.integration, pytest.mark.deadline(30)]


async def founded(nodes, ids, **settings):
    started = [nodes.start(id, **settings) for id in ids]
    await started[0].set_configuration([nodes.member(node) for node in started], 15.0)
    leader = await nodes.leader()
    await until(lambda: all(node.leader() for node in started))
    return leader


@pytest.mark.parametrize(("call", "sessions"), [("write", 1), ("read", 0)])
@ensureDeferred
async def test_a_new_client_sends_twice(call, sessions, tmp_path, monkeypatch):
    nodes, flights, flush = Nodes(tmp_path), [], ClientConnection.flush
    leader = await founded(nodes, "a")

    def counted(connection):
        if connection.queued_bytes:
            flights.append(connection.outstanding)
        flush(connection)

    monkeypatch.setattr(ClientConnection, "flush", counted)
    client = RaftClient(nodes.member(leader).client_address, connect_timeout_seconds=10.0)
    try:
        await getattr(client, call)(["set", "k", 1] if sessions else ["get", "k"], 10.0)
        assert flights == [2 + sessions, 1]
        assert len(leader.replica.sessions) == sessions
    finally:
        await client.close()
        await nodes.stop()


@pytest.mark.parametrize("hangs", [False, True])
@ensureDeferred
async def test_a_client_that_asks_a_follower_first_opens_one_session(hangs, tmp_path, monkeypatch):
    """A follower that passes the question on, and never hears of it again, holds nothing up."""
    nodes = Nodes(tmp_path)
    leader = await founded(nodes, "abc", forward=hangs)
    monkeypatch.setattr(Forwarder, "request", lambda *_: Deferred())
    client = RaftClient(nodes.member(nodes.others(leader)[0]).client_address, timeout_seconds=60.0)
    try:
        await client.write(["set", "k", 1], 10.0)
        assert max(len(node.replica.sessions) for node in nodes.all.values()) == 1
    finally:
        await client.close()
        await nodes.stop()
