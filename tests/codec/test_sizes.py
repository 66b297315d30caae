"""Large commands and large answers: every door takes them, or says why not."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred, gatherResults

import raft
from raft.client import RaftClient
from raft.codec import ANY_SIZE, COMMAND_LIMIT_BYTES, Codec
from raft.errors import CommandError, CommandTooLarge, Overloaded, ResultDropped
from raft.machines.kv import KeyValueStore
from raft.node.requests import answers
from raft.node.service import RaftService
from raft.replica import Replica
from raft.replica import queries as answering
from raft.transport.arguments import unpack_results
from raft.transport.ports import address_of
from tests.node.running import Nodes, outcome, until

LARGE = bytes(COMMAND_LIMIT_BYTES + (1 << 20))


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


def started(nodes: Nodes, id: str, limit_bytes: int) -> RaftService:
    settings = nodes.settings(id, forward=True)
    node = RaftService(settings, KeyValueStore(), codec=Codec(limit_bytes=limit_bytes))
    node.startService()
    nodes.all[id] = node
    return node


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_command_above_the_default_size_is_taken_by_every_door(nodes: Nodes) -> None:
    """Also where another member's settings allow less: it has to keep it all the same."""
    made = [started(nodes, "a", 6 << 20), started(nodes, "b", 6 << 20), started(nodes, "c", 1000)]
    await made[0].set_configuration([nodes.member(node) for node in made], 8.0)
    leader = await nodes.leader()
    if leader.id == "c":
        await leader.transfer_leadership("a")
        leader = await nodes.leader("ab")
    follower = next(node for node in made[:2] if node is not leader)
    client = RaftClient([address_of(follower.client_port)], timeout_seconds=20.0)
    await client.write(["set", "client", LARGE])
    await follower.write(["set", "forwarded", LARGE], 20.0)
    await follower.write_once(["set", "once", LARGE], 20.0)
    await raft.write(("a", address_of(leader.client_port)), ["set", "by address", LARGE], 20.0)
    assert await client.read(["count"]) == 4
    assert await client.read(["get", "forwarded"]) == LARGE
    assert await client.wait(["get", LARGE], timeout=5) is None
    assert (await outcome(client.wait(["get", LARGE * 2], timeout=5))).limit_bytes == 6 << 20
    await until(lambda: made[2].replica.last_applied == leader.replica.last_applied)
    await client.close()


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_node_says_how_much_it_takes(nodes: Nodes) -> None:
    (node,) = await nodes.found("a")
    client = RaftClient([address_of(node.client_port)])
    for refused in (
        client.write(["set", "k", LARGE]),
        node.write(["set", "k", LARGE]),
        raft.write(("a", address_of(node.client_port)), ["set", "k", LARGE]),
    ):
        error = await outcome(refused)
        assert isinstance(error, CommandTooLarge)
        assert error.limit_bytes == COMMAND_LIMIT_BYTES
        is_exact = error.size_bytes == len(ANY_SIZE.encode(["set", "k", LARGE]))
        assert is_exact != ("more than" in str(error))
    await client.write(["set", "k", 1])
    await client.close()


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_answers_that_fill_more_than_a_box_come_in_several(
    nodes: Nodes, monkeypatch: Any
) -> None:
    """What many ask for in one turn is no reason to answer nobody."""
    monkeypatch.setattr(answering, "ANSWERS_BYTES", 100_000)
    (node,) = await nodes.found("a")
    client = RaftClient([address_of(node.client_port)], timeout_seconds=20.0)
    await client.write(["set", "doc", bytes(30_000)])
    reads = await gatherResults([client.read(["get", "doc"]) for _ in range(50)])
    assert reads == [bytes(30_000)] * 50
    await client.close()


def test_behind_so_many_bytes_queries_are_to_be_asked_again(monkeypatch: Any) -> None:
    monkeypatch.setattr(answering, "ANSWERS_BYTES", 100)
    machine = KeyValueStore()
    machine.apply(["set", "k", bytes(80)], None)
    query = Codec().encode(["get", "k"])
    found = Replica(machine).answers([query] * 4)
    assert [code for code, _ in found] == ["", "", Overloaded.code, Overloaded.code]


def test_a_result_that_no_client_would_take_is_replaced(monkeypatch: Any) -> None:
    """The others of its box arrive; an error stays what it is."""
    monkeypatch.setattr(answers, "LARGEST_BYTES", 1000)
    large, small = ("", Codec().encode(bytes(900))), ("", b"\x01")
    refused = CommandError("no", "x" * 900)
    failed = refused.code, Codec().encode(refused.to_wire())
    found = unpack_results(answers.pack_outcomes([small, large, failed, small]))
    assert [found[0], found[3]] == [1, 1]
    assert isinstance(found[1], ResultDropped)
    assert isinstance(found[2], CommandError)
    (read,) = unpack_results(answers.pack_outcome(("", bytes(1000)), answers.TOO_LARGE))
    assert (read.reason, type(read)) == ("too-large", CommandError)
