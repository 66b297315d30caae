"""The Twisted, asyncio and blocking APIs offer the same calls with the same arguments."""

from __future__ import annotations

import asyncio
import inspect
from typing import Any
from unittest import mock

import attrs
import pytest

from raft import RaftClient, aio, blocking, coordination
from raft.bridge.remote import ClientOptions
from raft.coordination.elections import Succession
from raft.transport import commands, responses

ORIGINALS = {
    "Client": RaftClient,
    "Coordination": coordination.Coordination,
    "Counter": coordination.SharedCounter,
    "Election": coordination.Election,
    "Hold": coordination.Hold,
    "Item": coordination.Item,
    "Lease": coordination.Lease,
    "Lock": coordination.Lock,
    "Queue": coordination.WorkQueue,
    "Succession": Succession,
    "Watch": coordination.Watch,
}
TWISTED_ONLY = {"Client": {"log", "reactor", "twin"}}
NOT_BLOCKING = {"limit_bytes", "spread_reads", "record", "chance", "dial"}
"""Options of a client that has a reactor and many requests for each caller."""


def offered(kind: type) -> dict[str, Any]:
    """Return the parameters of each public method, and None for each property."""
    fields = {each.name for each in attrs.fields(kind)} if attrs.has(kind) else set()
    return {
        name: parameters(member) if inspect.isfunction(member) else None
        for name, member in vars(kind).items()
        if name[0] != "_" and name not in fields
    }


def parameters(function: Any) -> list[tuple[str, bool, object]]:
    given = inspect.signature(function).parameters.values()
    return [(each.name, each.kind is each.KEYWORD_ONLY, each.default) for each in given]


@pytest.mark.parametrize("name", ORIGINALS)
@pytest.mark.parametrize(("module", "prefix"), [(aio, "Async"), (blocking, "Blocking")])
def test_each_call_is_there_with_its_arguments(module: Any, prefix: str, name: str) -> None:
    kind, original = getattr(module, prefix + name), offered(ORIGINALS[name])
    wanted = {key: original[key] for key in original.keys() - TWISTED_ONLY.get(name, set())}
    found = offered(kind)
    assert {key: found.get(key, "is missing") for key in wanted} == wanted
    assert [key for key in found.keys() - wanted.keys() if found[key] is not None] == []
    assert all(getattr(kind, key).__doc__ for key in found)
    assert not hasattr(kind, "__getattr__")


def test_every_exported_class_is_compared() -> None:
    assert set(aio.__all__) == {f"Async{name}" for name in (*ORIGINALS, "Node")}
    assert set(blocking.__all__) == {f"Blocking{name}" for name in ORIGINALS}


def test_the_clients_take_the_same_options() -> None:
    options = [each for each in parameters(RaftClient) if each[1] and each[0] != "reactor"]
    assert list(ClientOptions.__annotations__) == [name for name, *_ in options]
    wanted = [each for each in options if each[0] not in NOT_BLOCKING]
    assert parameters(blocking.BlockingClient)[1:] == wanted


def test_a_key_has_one_type_in_all_responses() -> None:
    """A client without Twisted decodes a value by its key alone."""
    assert list(responses.RESPONSES) == [each.__name__ for each in commands.QUESTIONS]
    for request in set(commands.QUESTIONS) - {commands.Write, commands.Read, commands.Wait}:
        for key, kind in request.response:
            name = type(kind).__name__
            assert (key.decode() in responses.TEXT_KEYS) == (name == "Unicode"), key
            assert (key.decode() in responses.INTEGER_KEYS) == (name == "Integer"), key


def test_a_mock_of_an_asyncio_queue_can_be_awaited() -> None:
    queue = mock.create_autospec(aio.AsyncQueue, instance=True)
    queue.get.return_value = "item"
    assert asyncio.run(queue.get()) == "item"
