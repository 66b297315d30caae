"""The decisions of `write_many`, with chunks whose outcomes and times the test gives."""

from __future__ import annotations

import gc
import io
import json
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from itertools import count, islice, repeat
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from raft import BlockingBulkWrite, errors
from raft.batching.batches import REQUEST_BYTES, boxes_of
from raft.batching.pipeline import FLIGHT_BYTES, FLIGHT_COMMANDS, Pipeline
from raft.codec import PLAIN
from tests.client_bench import Bench, Outcome


class Echo:
    """Answers each command with `answer` of it, after `seconds` for each."""

    def __init__(self, answer: Callable[[Any], Any] = lambda each: each, seconds: float = 0.0):
        self.clock, self.answer, self.seconds = Clock(), answer, seconds
        self.chunks: list[list[Any]] = []

    def write(self, payloads: list[bytes]) -> list[Any]:
        self.chunks.append([PLAIN.decode(each) for each in payloads])
        self.clock.advance(self.seconds * len(payloads))
        return [self.answer(each) for each in self.chunks[-1]]

    def write_many(self, commands: Iterable[object]) -> BlockingBulkWrite:
        pipeline = Pipeline(commands, PLAIN.encode, self.clock.seconds, 3.0, depth=1)
        return BlockingBulkWrite(pipeline, self.write)


def test_an_endless_iterable_is_taken_only_as_outcomes_are_consumed() -> None:
    many = Echo().write_many(count())
    for position, outcome in enumerate(islice(many, 5000)):
        assert outcome == position < many.taken <= position + FLIGHT_COMMANDS
    assert many.unknown == list(range(5000, many.taken))
    many.stop()
    assert list(many) == list(range(5000, many.taken))
    assert many.unknown == []


def test_large_commands_are_bounded_in_bytes() -> None:
    echo = Echo(len)
    assert list(echo.write_many(repeat(bytes(FLIGHT_BYTES // 4), 50))) == [FLIGHT_BYTES // 4] * 50
    assert max(map(len, echo.chunks)) == 4


@pytest.mark.parametrize("seconds", [0.001, 0.05, 1.0])
def test_a_slow_machine_gets_no_chunk_that_takes_half_of_the_timeout(seconds: float) -> None:
    echo = Echo(seconds=seconds)
    assert list(echo.write_many(range(2000))) == list(range(2000))
    assert 0.2 < max(map(len, echo.chunks)) * seconds < 1.5


def test_a_slow_iterable_holds_no_command_back() -> None:
    echo = Echo()
    list(echo.write_many(echo.clock.advance(1) for _ in range(10)))
    assert echo.chunks == [[None]] * 10


def test_refused_commands_keep_their_positions_and_stop_nothing() -> None:
    refusals = {4: errors.CommandError("no"), 8: errors.ResultDropped()}
    commands = [object() if at % 3 == 0 else at for at in range(30)]
    outcomes = list(Echo(lambda at: refusals.get(at, at)).write_many(commands))
    assert all(isinstance(each, errors.BadCommand) for each in outcomes[::3])
    del outcomes[::3], commands[::3]
    assert outcomes == [refusals.get(at, at) for at in commands]


def test_what_the_iterable_raises_follows_the_outcomes_before_it() -> None:
    def commands() -> Iterator[int]:
        yield from range(10)
        raise errors.NotFound("the source")

    many = Echo().write_many(commands())
    assert list(islice(many, 10)) == list(range(10))
    with pytest.raises(errors.NotFound, match="the source"):
        next(many)
    assert list(many) == []


@pytest.mark.parametrize("definite", [errors.Timeout(False), errors.PeerRefused()])
def test_a_failure_ends_it_with_the_positions_in_doubt(definite: errors.RaftError) -> None:
    failures = {7: errors.Timeout(True), 8: errors.OutcomeUnknown(), 10: definite}
    commands, outcomes = count(), []
    many = Echo(lambda at: failures.get(at, at)).write_many(commands)
    with pytest.raises(errors.BulkWriteStopped) as caught:
        outcomes.extend(many)
    stopped = caught.value
    assert outcomes == [failures.get(at, at) for at in range(stopped.taken)]
    assert (stopped.unknown, stopped.not_applied, many.unknown) == ((7, 8), (10,), [7, 8])
    assert (next(commands), stopped.__cause__) == (stopped.taken, failures[7])


def test_an_interrupted_chunk_is_unknown_and_is_not_sent_again() -> None:
    def answer(at: int) -> int:
        if at == 3:
            raise KeyboardInterrupt
        return at

    echo = Echo(answer)
    many = echo.write_many(count())
    with pytest.raises(KeyboardInterrupt):
        list(many)
    assert many.unknown == echo.chunks[-1] == [1, 2, 3, 4]
    with pytest.raises(errors.BulkWriteStopped):
        list(many)
    assert len(echo.chunks) == 2


def test_a_call_that_is_never_iterated_warns() -> None:
    with pytest.warns(RuntimeWarning, match="wrote nothing"):  # noqa: PT031
        Echo().write_many([1])
        gc.collect(0)


def test_a_box_is_within_its_limit_unless_it_has_one_command() -> None:
    payloads = [bytes(size) for size in (10, 10, 10, 900, 10)]
    assert list(boxes_of(payloads, 2 * (10 + REQUEST_BYTES))) == [(0, 2), (2, 3), (3, 4), (4, 5)]


def test_the_decisions_need_no_twisted() -> None:
    program = "import sys, raft.batching.iterators; sys.exit('twisted' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


def begun(commands: Iterable[object], **settings: Any) -> tuple[Bench, Any, Outcome]:
    async def collect() -> list[Any]:
        return await many

    bench = Bench(sessions=True, **settings)
    bench["n1"].leads()
    many = bench.client.write_many(commands)
    collected = Outcome(Deferred.fromCoroutine(collect()))
    bench.turn()
    return bench, many, collected


def test_after_a_cancellation_the_outcomes_of_what_was_taken_can_be_had() -> None:
    bench, many, collected = begun(count())
    bench["n1"].asked[0].answer("first")
    bench.turn()
    collected.call.cancel()
    assert isinstance(collected.error, CancelledError)
    assert many.unknown == list(range(many.taken))
    for asked in bench["n1"].asked:
        asked.answer(*asked.items)

    async def rest() -> list[Any]:
        return [each async for each in many]

    assert Outcome(Deferred.fromCoroutine(rest())).value == ["first", *range(1, many.taken)]
    assert sum(map(len, bench["n1"].boxes())) == many.taken


def test_commands_that_cannot_be_encoded_do_not_hold_the_reactor() -> None:
    bench = Bench(sessions=True)
    many = bench.client.write_many(repeat(object()))
    collected = Outcome(Deferred.fromCoroutine(many._collect()))
    assert not collected.is_there
    collected.call.cancel()


def test_a_recording_has_each_command() -> None:
    history = io.StringIO()
    bench, _, collected = begun([["delete", "a"], ["delete", "b"]], record=history)
    for asked in bench["n1"].asked:
        asked.answer(True)
    assert collected.value == [True, True]
    lines = [json.loads(line) for line in history.getvalue().splitlines()]
    assert [line["key"] for line in lines if line.get("ok")] == ["a", "b"]


def test_large_results_make_the_chunks_small() -> None:
    echo = Echo(bytes)
    assert len(list(echo.write_many(repeat(FLIGHT_BYTES // 10, 200)))) == 200
    assert max(map(len, echo.chunks)) == 9
