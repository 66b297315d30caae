"""Long queries wait for their share of the budget for answers."""

from __future__ import annotations

import pytest
from pytest_twisted import ensureDeferred

from raft.errors import Timeout
from tests.node.recovery.backup_steps import client_of
from tests.node.requests.test_long_queries import View, started
from tests.node.requests.test_long_queries import nodes as nodes
from tests.node.running import outcome, until

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
def _small_memory(monkeypatch):
    """The budget is 1 MiB, and a query is gated if it has that word anywhere."""
    monkeypatch.setattr("raft.node.assembly.memory_limit_bytes", lambda: 16 << 20)
    query = View.query
    monkeypatch.setattr(View, "query", lambda view, words, seconds: query(view, words[-1], seconds))


async def gated(node, views, kind):
    count = len(views)
    read = node.read([kind, 0, "gated"], 20)
    await until(lambda: len(views) > count)
    return read, views[-1].gate


@ensureDeferred
async def test_a_large_answer_waits_for_another_but_a_small_one_does_not(nodes):
    node, views = await started(nodes, most=4)
    await node.read(["small", 0, "now"])
    await node.write(large := bytes(700_000))
    await node.read(["large", 0, "now"])
    first, gate = await gated(node, views, "large")
    for kind in ("large", "new"):
        error = await outcome(node.read([kind, 0, "now"], 0.1))
        assert isinstance(error, Timeout)
        assert "little memory" in str(error)
    second = node.read(["large", 0, "now"], 20)
    await node.write(1)
    assert await node.read(["small", 0, "now"]) == 1
    assert not second.called
    gate.set()
    assert (await first, await second) == (large, 1)


@ensureDeferred
async def test_queries_that_never_end_leave_half_of_the_budget_to_other_kinds(nodes):
    node, views = await started(nodes, most=4)
    first, gate = await gated(node, views, "endless")
    second = node.read(["endless", 1, "now"], 20)
    await node.write(1)
    assert await node.read(["other", 0, "now"]) == 1
    assert not second.called
    gate.set()
    assert (await first, await second) == (0, 1)


@ensureDeferred
async def test_slow_queries_of_new_kinds_keep_no_other_waiting_for_long(nodes):
    node, views = await started(nodes, most=4)
    slow = [await gated(node, views, kind) for kind in ("first", "second")]
    assert await node.read(["third", 0, "now"], 5) == 0
    for read, gate in slow:
        gate.set()
        assert await read == 0


@ensureDeferred
async def test_a_small_answer_does_not_wait_for_slow_readers(nodes):
    node, _ = await started(nodes, most=4)
    await node.read(["small", 0, "now"])
    client, budget = client_of(node), node.components.context.answer_budget
    for parts, kind in (1, "new"), (2, "small"):
        budget.unsent_bytes = parts * budget.limit_bytes
        assert await client.read([kind, 0, "now"], consistency="local") == 0
    assert isinstance(
        await outcome(client.read(["newer", 0, "now"], 0.2, consistency="local")), Timeout
    )
    budget.unsent_bytes = 0
    await client.close()
