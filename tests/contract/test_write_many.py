"""`write_many` behaves alike for the three clients and a node, against real nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.threads import blockingCallFromThread

from raft import RaftClient, errors
from raft.aio import AsyncClient, AsyncNode
from raft.blocking import BlockingClient
from raft.codec import COMMAND_LIMIT_BYTES, Codec
from raft.testing.processes import ProcessCluster
from tests.contract.seats import Seat, in_thread, three  # noqa: F401

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120)]

CLIENTS = [RaftClient, AsyncClient, BlockingClient]
each_client = pytest.mark.parametrize("kind", CLIENTS, ids=lambda kind: kind.__name__)
each_writer = pytest.mark.parametrize("kind", [*CLIENTS, AsyncNode], ids=lambda kind: kind.__name__)


def write_many(
    kind: type,
    cluster: ProcessCluster,
    commands: Iterable[object],
    take: Callable[[Any], object],
    timeout: float = 30.0,
    **options: Any,
) -> None:
    """Give `take` each outcome. An `AsyncNode` runs the first node, which must not run yet."""

    async def consume(writer: Any) -> None:
        await writer.write(["delete", "opens the session"], 60)
        async for outcome in writer.write_many(commands, timeout):
            take(outcome)

    async def with_asyncio(writer: Any) -> None:
        async with writer:
            await consume(writer)

    async def with_twisted() -> None:
        client = RaftClient(cluster.addresses, **options)
        try:
            await consume(client)
        finally:
            await client.close()

    if kind is RaftClient:
        blockingCallFromThread(reactor, lambda: Deferred.fromCoroutine(with_twisted()))
    elif kind is AsyncClient:
        asyncio.run(with_asyncio(AsyncClient(cluster.addresses, **options)))
    elif kind is AsyncNode:
        asyncio.run(with_asyncio(AsyncNode(cluster.node("node1").config_path)))
    else:
        with BlockingClient(cluster.addresses, **options) as client:
            client.write(["delete", "opens the session"], 60)
            for outcome in client.write_many(commands, timeout):
                take(outcome)


@each_writer
@in_thread
def test_each_command_has_its_outcome_in_order(
    kind: type,
    three: ProcessCluster,  # noqa: F811
    tmp_path: Path,
) -> None:
    bad = {
        700: (object(), errors.BadCommand),
        701: (["set", "large", bytes(COMMAND_LIMIT_BYTES)], errors.CommandTooLarge),
        1500: (["nonsense"], errors.CommandError),
    }

    def commands() -> Iterator[object]:
        for at in range(2500):
            yield bad[at][0] if at in bad else ["append", kind.__name__, at]
        raise ZeroDivisionError

    outcomes: list[Any] = []
    cluster = ProcessCluster(tmp_path, 1) if kind is AsyncNode else three
    with pytest.raises(ZeroDivisionError):
        write_many(kind, cluster, commands(), outcomes.append)
    assert {at: type(outcomes[at]) for at in bad} == {at: error for at, (_, error) in bad.items()}
    assert [each for at, each in enumerate(outcomes) if at not in bad] == list(range(1, 2498))


@pytest.mark.slow
@each_client
@in_thread
def test_each_is_applied_once_if_the_leader_is_killed_half_way(
    kind: type,
    three: ProcessCluster,  # noqa: F811
) -> None:
    with BlockingClient(three.addresses, timeout_seconds=60) as admin:
        admin.read(["count"])
        leader, outcomes = admin.leader()[0], []

        def take(outcome: Any) -> None:
            outcomes.append(outcome)
            if len(outcomes) == 2000:
                three.kill(leader)

        commands = (["append", f"killed {kind}", at] for at in range(5000))
        try:
            write_many(kind, three, commands, take)
        finally:
            three.node(leader).destroy()
            three.start_processes()
        assert outcomes == list(range(1, 5001))
        assert admin.read(["get", f"killed {kind}"]) == list(range(5000))


@pytest.mark.slow
@each_client
@in_thread
def test_after_a_timeout_it_names_the_unknown_commands(
    kind: type,
    three: ProcessCluster,  # noqa: F811
) -> None:
    outcomes: list[Any] = []

    def take(outcome: Any) -> None:
        outcomes.append(outcome)
        if len(outcomes) == 1:
            for id in three.nodes:
                three.pause(id)

    commands = (["append", f"late {kind}", at] for at in count())
    try:
        with pytest.raises(errors.BulkWriteStopped) as caught:
            write_many(kind, three, commands, take, 1.0)
    finally:
        for id in three.nodes:
            three.resume(id)
    stopped = caught.value
    failed = [at for at, each in enumerate(outcomes) if isinstance(each, errors.RaftError)]
    assert len(outcomes) == stopped.taken
    assert sorted([*stopped.unknown, *stopped.not_applied]) == failed != []
    with BlockingClient(three.addresses) as admin:
        applied = admin.read(["get", f"late {kind}"], 60) or []
    answered = [at for at in range(stopped.taken) if at not in failed]
    assert [at for at in applied if at not in stopped.unknown] == answered


@each_client
@in_thread
def test_a_result_of_another_type_is_dropped(kind: type, three: ProcessCluster) -> None:  # noqa: F811
    outcomes: list[Any] = []
    commands = [["set", "typed", 1], ["append", f"typed {kind}", 1], ["delete", "typed"]]
    write_many(kind, three, commands, outcomes.append, codec=Codec(None, bool | Seat | None))
    assert [outcomes[0], type(outcomes[1]), outcomes[2]] == [None, errors.ResultDropped, True]


@each_client
def test_it_needs_a_session_and_a_timeout(kind: type) -> None:
    with pytest.raises(errors.BadConfiguration, match="sessions=True"):
        kind("127.0.0.1:1", sessions=False).write_many([])
    with pytest.raises(errors.BadCommand, match="timeout"):
        kind("127.0.0.1:1").write_many([], -1)


def test_a_cancelled_task_leaves_exactly_what_was_taken(three: ProcessCluster) -> None:  # noqa: F811
    async def main() -> None:
        async with AsyncClient(three.addresses, timeout_seconds=60) as client:
            many = client.write_many(["append", "cancelled", at] for at in count())
            task = asyncio.ensure_future(many)
            while many.taken < 2000:
                await asyncio.sleep(0.001)
            task.cancel()
            await asyncio.wait([task])
            assert await many == list(range(1, many.taken + 1))
            assert await client.read(["get", "cancelled"]) == list(range(many.taken))
        with pytest.raises(errors.BulkWriteStopped, match="closed") as caught:
            await client.write_many(count())
        assert (caught.value.unknown, len(caught.value.outcomes)) == ((), caught.value.taken)

    asyncio.run(main())


UNUSED = r"write_many in .*test_write_many.py, line \d+ wrote nothing"
GET = ["get", "unused"]


def test_a_blocking_client_reports_one_that_was_never_iterated(three: ProcessCluster) -> None:  # noqa: F811
    client = BlockingClient(three.addresses, timeout_seconds=60)
    for call in (lambda: client.read(GET), lambda: client.write_many([]), client.status):
        with pytest.warns(RuntimeWarning, match="wrote nothing"):
            client.write_many([["set", "unused", 1]])
        with pytest.raises(errors.Refused, match=UNUSED):
            call()
    client.write_many([["set", "unused", 1]]).stop()
    with pytest.warns(RuntimeWarning, match="wrote nothing"):
        assert list(zip([], client.write_many([]), strict=False)) == []
    later = client.write_many([["delete", "unused"]])
    assert client.read(GET) is None
    assert list(later) == [False]
    kept = client.write_many([["set", "unused", 1]])
    with pytest.raises(errors.Refused, match=UNUSED), client:
        pass
    assert (client.is_closed, kept.taken) == (True, 0)
    client.close()


@pytest.mark.parametrize("kind", [AsyncClient, AsyncNode])
def test_asyncio_reports_one_that_was_never_awaited(kind, three, tmp_path) -> None:  # noqa: F811
    async def use(writer: Any, kept: list[Any]) -> None:
        async with writer:
            await writer.write(["delete", "unused"], 60)
            assert await asyncio.create_task(writer.write_many([["delete", "unused"]])) == [False]
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(writer.write_many([["set", "unused", 1]]), 0)
            running = writer.write_many([["delete", "unused"]] * 50, 60)
            await anext(running)
            with pytest.warns(RuntimeWarning, match="wrote nothing"):
                writer.write_many([["set", "unused", 1]])
            assert await running == [False] * 49
            with pytest.raises(errors.Refused, match=UNUSED):
                await writer.read(GET)
            kept.append(writer.write_many([["set", "unused", 1]]))
            await asyncio.sleep(0.01)
            assert await writer.read(GET, 60) is None

    kept: list[Any] = []
    alone = ProcessCluster(tmp_path, 1).node("node1").config_path
    with pytest.raises(errors.Refused, match=UNUSED):
        asyncio.run(use(kind(alone if kind is AsyncNode else three.addresses), kept))
    assert [each.taken for each in kept] == [0]


def test_an_unused_one_does_not_hide_the_exception_of_a_block() -> None:
    def use() -> None:
        with BlockingClient("127.0.0.1:1") as client:
            kept.append(client.write_many([1]))
            raise ZeroDivisionError

    async def use_async() -> None:
        async with AsyncClient("127.0.0.1:1") as client:
            kept.append(client.write_many([1]))
            raise ZeroDivisionError

    kept: list[Any] = []
    for program in (use, lambda: asyncio.run(use_async())):
        with pytest.raises(ZeroDivisionError):
            program()
        kept.pop().stop()


def test_wait_gives_the_results_or_raises_after_the_last_command(address: str) -> None:
    commands = [["add", "w", 1], ["add", "w", "two"], ["delete", "w"]]
    with BlockingClient([address], timeout_seconds=30) as client:
        assert client.write_many(commands[::2]).wait() == [1, True]
        with pytest.raises(errors.BulkWriteStopped) as raised:
            client.write_many(commands).wait()
    assert (raised.value.refused, raised.value.outcomes[::2]) == ((1,), [1, True])


@each_client
@in_thread
def test_a_value_that_would_not_come_back_equal_stops_a_loop_too(kind, three):  # noqa: F811
    commands = [["set", "a", 1], ["set", "b", Decimal(1)]]
    with pytest.raises(errors.BulkWriteStopped, match="a Decimal would not come back") as stopped:
        write_many(kind, three, commands, lambda _: None)
    # Writing it again would never succeed.
    assert (stopped.value.not_applied, stopped.value.taken) == ((), 2)


def test_zip_does_not_hide_an_outage_from_a_blocking_client(tmp_path) -> None:
    client, rows = BlockingClient(f"unix:{tmp_path}/none", timeout_seconds=0.01), ["a"]
    for call in (lambda: client.read(GET), client.close):
        pairs = zip(rows, client.write_many(["set", row, 1] for row in rows), strict=False)
        assert [type(outcome) for _, outcome in pairs] == [errors.Timeout]
        with pytest.raises(errors.BulkWriteStopped) as stopped:
            call()
        assert stopped.value.not_applied == (0,)


def test_a_loop_that_raises_its_error_may_be_repeated(tmp_path) -> None:
    def store() -> None:
        for outcome in client.write_many(["set", row, 1] for row in "ab"):
            raise outcome

    with BlockingClient(f"unix:{tmp_path}/none", timeout_seconds=0.01) as client:
        for _ in range(2):
            with pytest.raises(errors.Timeout):
                store()


@pytest.mark.parametrize("kind", [AsyncClient, AsyncNode])
def test_asyncio_reports_a_stop_that_no_loop_has_seen(kind, three, tmp_path) -> None:  # noqa: F811
    async def use(writer: Any) -> None:
        async with writer:
            await anext(writer.write_many([Decimal(1)]))
            with pytest.raises(errors.BulkWriteStopped):
                await writer.read(GET)
            await anext(writer.write_many([Decimal(1)]))

    alone = ProcessCluster(tmp_path, 1).node("node1").config_path
    with pytest.raises(errors.BulkWriteStopped):
        asyncio.run(use(kind(alone if kind is AsyncNode else three.addresses)))
