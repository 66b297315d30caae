"""The `write_many` of a Twisted client or node is a Deferred, and still an iterator."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from itertools import count
from typing import Any

import pytest
from twisted.internet import defer
from twisted.internet.defer import CancelledError, Deferred, DeferredList, gatherResults
from twisted.internet.task import Clock, LoopingCall

from raft.batching.pipeline import FLIGHT_COMMANDS
from raft.errors import BulkWriteStopped, Refused
from raft.machines.kv import KeyValueStore
from raft.testing import InProcessCluster


@pytest.fixture
def cluster() -> Iterator[InProcessCluster]:
    with InProcessCluster(KeyValueStore, nodes=1) as made:
        yield made


@pytest.fixture(params=["client", "node"])
def writer(request: pytest.FixtureRequest, cluster: InProcessCluster) -> Any:
    return cluster.client() if request.param == "client" else cluster.nodes["n1"]


def appends(numbers: Any) -> Iterator[object]:
    return (["append", "n", number] for number in numbers)


def stored(cluster: InProcessCluster) -> list[int]:
    return cluster.run(cluster.nodes["n1"].read(["get", "n"])) or []


async def iterated(many: Any, into: list[Any], most: int = -1) -> list[Any]:
    async for outcome in many:
        into.append(outcome)
        if len(into) == most:
            break
    return into


def test_those_that_nobody_waits_for_are_written_in_their_order(cluster, writer):
    writer.write_many(appends(range(30)))
    kept = writer.write_many(appends(range(30, 60)))
    cluster.advance(0.5)
    assert stored(cluster) == list(range(60))
    assert (kept.unknown, cluster.run(kept)) == ([], list(range(31, 61)))


@pytest.mark.parametrize("use", [lambda many: many, lambda many: iterated(many, [])])
def test_several_that_are_made_first_and_used_later_keep_their_order(cluster, writer, use):
    for many in [writer.write_many(appends(range(at, at + 30))) for at in (0, 30, 60)]:
        assert len(cluster.run(use(many))) == 30
    assert stored(cluster) == list(range(90))


def test_a_loop_that_is_left_holds_up_no_other(cluster, writer):
    endless = writer.write_many(["set", "k", each] for each in count())
    writer.write_many(appends(range(9)))
    yielded_later = writer.write_many([["set", "other", 1]])
    cluster.run(iterated(endless, [], 3))
    cluster.run(gatherResults([yielded_later]))
    assert stored(cluster) == []
    del endless
    cluster.advance(0.5)
    assert stored(cluster) == list(range(9))


def test_those_that_are_waited_for_do_not_wait_for_each_other(cluster):
    client, began = cluster.client(timeout_seconds=1), cluster.seconds
    cluster.cut_off(client)
    ends = DeferredList([client.write_many([1]) for _ in range(4)], consumeErrors=True)
    assert [each.type for _, each in cluster.run(ends)] == [BulkWriteStopped] * 4
    assert cluster.seconds - began < 2


def test_a_list_may_be_used_again_after_the_call(cluster, writer):
    buffer = list(appends(range(9)))
    many = writer.write_many(buffer)
    buffer.clear()
    assert cluster.run(many) == list(range(1, 10))


def test_a_looping_call_waits_for_each(cluster, writer):
    numbers = count()
    loop = LoopingCall(lambda: writer.write_many(appends([next(numbers) for _ in range(9)])))
    loop.clock = writer.reactor
    loop.start(0.001)
    cluster.until(lambda: len(stored(cluster)) >= 27)
    loop.stop()
    assert stored(cluster)[:27] == list(range(27))


def test_an_endless_stream_is_taken_only_as_fast_as_it_is_written(cluster, writer):
    many = writer.write_many(["set", "total", 1] for _ in count())
    cluster.until(lambda: many.taken > 100)
    many.cancel()
    with pytest.raises(CancelledError):
        cluster.run(many)
    assert many.taken < FLIGHT_COMMANDS
    assert many.unknown == list(range(many.taken))
    assert len(cluster.run(many)) == many.taken


@pytest.mark.parametrize("taken", [0, 5, 200])
def test_a_loop_that_begins_late_gets_every_outcome(cluster, writer, taken):
    many = writer.write_many(appends(range(200)))
    if taken:
        cluster.until(lambda: many.called if taken == 200 else many.taken > taken)
    assert cluster.run(iterated(many, [])) == list(range(1, 201))
    assert many.called


def test_a_loop_that_begins_late_sets_the_pace(cluster, writer):
    many = writer.write_many(appends(count()))
    cluster.until(lambda: many.taken > 5)
    cluster.run(iterated(many, [], 1))
    taken = many.taken
    cluster.advance(0.5)
    assert many.taken == taken


@pytest.mark.parametrize("seconds", [0, 0.5])
def test_a_loop_raises_what_the_iterable_has_raised(cluster, writer, seconds):
    many, outcomes = writer.write_many(appends(1 // each for each in (1, 1, 0))), []
    if seconds:
        cluster.advance(seconds)
    with pytest.raises(ZeroDivisionError):
        cluster.run(iterated(many, outcomes))
    assert outcomes == [1, 2]


def test_a_timeout_ends_a_loop_with_an_error(cluster, writer):
    def numbers() -> Iterator[int]:
        yield from range(20)
        writer.reactor.callLater(0, clock.advance, 1)
        yield from count(20)

    many = writer.write_many(appends(numbers())).addTimeout(1, clock := Clock())
    outcomes: list[int] = []
    with pytest.raises(defer.TimeoutError):
        cluster.run(iterated(many, outcomes))
    assert outcomes == list(range(1, many.taken + 1))


def test_one_that_is_cancelled_before_its_start_writes_nothing(cluster, writer):
    many = writer.write_many(appends(range(9)))
    many.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    cluster.advance(0.5)
    assert (many.taken, stored(cluster)) == (0, [])


def test_closing_the_client_fails_those_that_have_not_started(cluster):
    client, ends = cluster.client(), []
    for _ in range(2):
        client.write_many(appends(range(9))).addBoth(ends.append)
    closed: Deferred[None] = client.close()
    assert [each.type for each in ends] == [BulkWriteStopped] * 2
    cluster.run(closed)


MIXED = [["set", "a", 1], ["append", "a", 2], ["set", "b", object()], ["append", "n", 3]]


def check_refusals(error: BulkWriteStopped) -> None:
    assert (error.refused, error.taken, error.unknown, error.not_applied) == ((1, 2), 4, (), ())
    assert (error.outcomes[::3], error.__cause__) == ([None, 1], error.outcomes[1])
    assert "not-a-list" in str(error)


def test_a_refusal_fails_the_wait_after_the_last_command(cluster, writer):
    with pytest.raises(BulkWriteStopped) as raised:
        cluster.run(writer.write_many(MIXED))
    check_refusals(raised.value)


@pytest.mark.parametrize("seconds", [0, 5])
def test_a_loop_gets_refusals_as_outcomes_however_late_it_begins(cluster, writer, seconds):
    many = writer.write_many(MIXED)
    cluster.advance(seconds)
    kinds = [type(each).__name__ for each in cluster.run(iterated(many, []))]
    assert kinds == ["NoneType", "CommandError", "BadCommand", "int"]


def until_the_last_outcome(cluster, writer):
    """Return a bulk write that has stopped at its only command, whose outcome a loop has taken."""
    many = writer.write_many([Decimal(1)])
    assert len(cluster.run(iterated(many, [], most=1))) == 1
    return many


def write_one(writer):
    return getattr(writer, "write_once", writer.write)(["append", "n", 1])


def test_a_stop_that_no_loop_has_seen_fails_the_next_call_once(cluster, writer):
    until_the_last_outcome(cluster, writer)
    with pytest.raises(BulkWriteStopped, match=r"test_deferred_bulk\.py, line") as stopped:
        cluster.run(write_one(writer))
    assert (stopped.value.taken, stored(cluster)) == (1, [])
    until_the_last_outcome(cluster, writer)
    with pytest.raises(Refused, match="an earlier write_many"):
        writer.write_many(appends([1]))
    assert cluster.run(write_one(writer)) == 1


def test_a_stop_that_was_seen_or_accepted_fails_no_call(cluster, writer):
    with pytest.raises(BulkWriteStopped):
        cluster.run(iterated(until_the_last_outcome(cluster, writer), []))
    until_the_last_outcome(cluster, writer).stop()
    assert cluster.run(write_one(writer)) == 1


def test_a_stop_that_no_loop_has_seen_fails_the_close(cluster):
    until_the_last_outcome(cluster, client := cluster.client())
    with pytest.raises(BulkWriteStopped):
        cluster.run(client.close())
    assert client.is_closed
