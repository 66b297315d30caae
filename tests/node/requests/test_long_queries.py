"""Long queries run in other threads, each on a view of one moment, while the node goes on."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from threading import Event
from types import SimpleNamespace
from typing import Any

import pytest
import pytest_twisted
from pytest_twisted import ensureDeferred
from twisted.internet.defer import Deferred, gatherResults
from zope.interface import implementer

from raft.codec import PLAIN
from raft.errors import CommandError, CommandFailed, NodeStopped, Overloaded, Timeout
from raft.interfaces import PLAIN_TERMS, ILongQueryStateMachine, Indexed, IReadView, LongQuery
from raft.machines.sqlite import SQLiteDatabase
from raft.node.bounds import Bounds
from raft.node.service import RaftService
from raft.testing.cluster.in_process import InProcessCluster
from raft.transport.arguments import unpack_results
from tests.node.recovery.backup_steps import client_of
from tests.node.running import Nodes, outcome, until

pytestmark = pytest.mark.integration


@implementer(IReadView)
class View:
    """Answers "gated" once the test has opened its gate, and other queries at once."""

    def __init__(self, value: Any) -> None:
        self.value, self.gate = value, Event()
        self.is_interrupted = self.is_closed = False

    def query(self, query: Any, timeout_seconds: float) -> Any:
        if query == "broken":
            raise ZeroDivisionError
        if query == "gated":
            self.gate.wait(30)
        return self.value

    def interrupt(self) -> None:
        self.is_interrupted = True
        self.gate.set()

    def close(self) -> None:
        self.is_closed = True


@implementer(ILongQueryStateMachine)
class Register:
    def __init__(self) -> None:
        self.value: Any = 0
        self.views: list[View] = []
        self.is_draining = False

    def apply(self, command: Any, context: Any) -> None:
        self.value = command

    def query(self, query: Any) -> Any:
        return self.value

    def quick_query(self, query: Any) -> Any:
        if query != "quick":
            raise LongQuery
        return self.value

    def read_view(self) -> View | None:
        if self.is_draining and not all(view.is_closed for view in self.views):
            return None
        self.views.append(View(self.value))
        return self.views[-1]

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, chunks: Any) -> None:
        raise NotImplementedError


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


async def started(nodes: Nodes, most: int = 1) -> tuple[RaftService, list[View]]:
    machine = Register()
    (node,) = await nodes.found("a", machine=machine, bounds=Bounds(long_queries=most))
    return node, machine.views


@ensureDeferred
async def test_writes_and_quick_reads_go_on_beside_a_long_query(nodes: Nodes) -> None:
    node, views = await started(nodes)
    written = await node.write_indexed(1)
    long = node.read_indexed("gated", 20)
    await until(lambda: views)
    await node.write(2)
    assert await node.read("quick") == 2
    assert not long.called
    views[0].gate.set()
    assert await long == Indexed(1, written.index)
    assert (views[0].is_closed, views[0].is_interrupted) == (True, False)


@ensureDeferred
async def test_few_run_at_once_and_the_others_in_order_on_later_states(nodes: Nodes) -> None:
    node, views = await started(nodes, most=2)
    reads = [node.read("gated", 20) for _ in range(5)]
    for number in range(5):
        await node.write(number + 1)
        await until(lambda: len(views) >= min(5, number + 2))  # noqa: B023
        assert len(views) == min(5, number + 2)
        views[number].gate.set()
        await until(lambda: reads[number].called)  # noqa: B023
    assert (await gatherResults(reads))[2:] == [1, 2, 3]


@ensureDeferred
async def test_the_timeout_ends_a_query_that_runs_and_one_that_waits(nodes: Nodes) -> None:
    node, views = await started(nodes)
    running, waiting = node.read("gated", 1.0), node.read("long", 0.5)
    assert "1 may run at once" in str(found := await outcome(waiting))
    assert isinstance(found, Timeout)
    assert (await outcome(running)).reason == "too-long"
    assert views[0].is_interrupted
    assert await node.read("long") == 0


@ensureDeferred
async def test_a_query_that_nobody_waits_for_is_interrupted(nodes: Nodes) -> None:
    node, views = await started(nodes)
    cancelled = node.read("gated", 20)
    await until(lambda: views)
    cancelled.cancel()
    await outcome(cancelled)
    await until(lambda: views[0].is_closed)
    client = client_of(node)
    asked = client.read("gated", 20)
    await until(lambda: len(views) == 2)
    await client.close()
    await outcome(asked)
    await until(lambda: views[1].is_closed)
    stopped = [node.read("gated", 20) for _ in range(2)]
    await until(lambda: len(views) == 3)
    await node.stopService()
    assert [type(await outcome(each)) for each in stopped] == [NodeStopped] * 2
    await until(lambda: views[2].is_closed)
    assert [view.is_interrupted for view in views] == [True] * 3


@ensureDeferred
async def test_queries_of_one_box_have_their_own_outcomes(nodes: Nodes) -> None:
    node, views = await started(nodes)
    await node.write(7)
    # The node answers at the deadline. On a busy host, a client's own timeout could come first.
    told: list[Any] = []
    queries = [PLAIN.encode(each) for each in ("long", "broken", "gated", "quick")]
    node.components.frontend.client_service.read_batch(queries, 2, PLAIN_TERMS, told.append)
    await until(lambda: told)
    found = unpack_results(told[0].results)
    assert [type(each) for each in found] == [int, CommandFailed, CommandError, int]
    assert len(views) == 1


@ensureDeferred
async def test_a_quick_query_does_not_wait_for_another_callers_long_one(nodes: Nodes) -> None:
    node, views = await started(nodes)
    told: dict[str, Any] = {}
    for query in ("gated", "quick"):
        node.components.frontend.client_service.read_batch(
            [PLAIN.encode(query)], 20, PLAIN_TERMS, lambda got, key=query: told.update({key: got})
        )
    await until(lambda: told)
    assert list(told) == ["quick"]
    views[0].gate.set()
    await until(lambda: "gated" in told)
    assert unpack_results(told["gated"]) == [0]


@ensureDeferred
async def test_the_answers_of_a_box_are_bounded(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, _ = await started(nodes)
    monkeypatch.setattr(node.replica.queries, "answers_bytes", 1500)
    await node.write("x" * 1000)
    told: list[Any] = []
    node.components.frontend.client_service.read_batch(
        [PLAIN.encode("long")] * 4, 20, PLAIN_TERMS, told.append
    )
    await until(lambda: told)
    found = unpack_results(told[0].results)
    assert [type(each) for each in found] == [str, str, Overloaded, Overloaded]


@ensureDeferred
async def test_a_machine_may_let_its_views_end_before_it_gives_another(nodes: Nodes) -> None:
    node, views = await started(nodes, most=4)
    node.replica.machine.is_draining = True
    reads = [node.read(query, 20) for query in ("gated", "long", "long")]
    await until(lambda: views)
    await node.write(1)
    assert len(views) == 1
    views[0].gate.set()
    assert (await gatherResults(reads))[1:] == [1, 1]


def test_a_report_is_answered_in_a_cluster_without_threads(tmp_path: Path) -> None:
    directories = iter(tmp_path / name for name in "abc")
    numbers = "WITH RECURSIVE n (x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 100000)"
    with InProcessCluster(lambda: SQLiteDatabase(next(directories))) as cluster:
        report = ["query", f"{numbers} SELECT x % 2, count(*) FROM n GROUP BY 1"]
        found: Any = cluster.run(cluster.client().read(report, 30))
        assert found["rows"] == [[0, 50_000], [1, 50_000]]


@ensureDeferred
async def test_a_long_query_starts_only_once_the_budget_for_answers_has_space(nodes: Nodes) -> None:
    node, views = await started(nodes)
    budget, told = node.components.context.answer_budget, []

    def answer(result: Any) -> None:
        told.append(result)

    answer.connection = SimpleNamespace(is_open=True, is_paused=False, queued_bytes=0)
    budget.unsent_bytes = budget.limit_bytes
    node.components.frontend.client_service.read_batch(
        [PLAIN.encode("long")] * 2, 20, PLAIN_TERMS, answer
    )
    await node.read("quick", 20)
    assert not views
    budget.unsent_bytes = 0
    budget.relieved()
    await until(lambda: told)
    assert unpack_results(told[0].results) == [0, 0]
