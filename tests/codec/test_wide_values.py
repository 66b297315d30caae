"""Payloads with very many values: no loop in Python measures them, and no one call decodes them."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft import codec
from raft.codec import DEPTH_LIMIT, PLAIN, Codec, is_deeper, is_wide, scanning
from raft.errors import BadCommand
from raft.formats import records
from raft.machines.echo import Echo
from raft.replica import Replica
from raft.replica.outcomes import Outcomes
from tests.codec.payloads import VALUES, damaged_payloads, encode, nested, outcome

WIDE = {
    "table": [[1] * 100] * 1000,
    "lists": [[]] * 100_000,
    "numbered": dict.fromkeys(range(30_000), (1,)),
    "named": {"rows": [{"a": [n]} for n in range(10_000)], "text": "x" * 40_000, (1, 2): None},
    "deep": nested(DEPTH_LIMIT - 2, [[]] * 50_000),
    "long key": {(0,) * 40_000: 1, "k" * 40_000: [0] * 40_000},
}


@contextmanager
def python_lines() -> Iterator[list[int]]:
    """Count the lines of Python that are executed."""
    count, before = [0], sys.gettrace()

    def trace(*_: object) -> Callable[..., Any]:
        count[0] += 1
        return trace

    sys.settrace(trace)
    try:
        yield count
    finally:
        sys.settrace(before)


def test_the_compiled_parser_is_there() -> None:
    assert scanning.is_compiled()


@pytest.mark.parametrize("name", WIDE)
def test_no_loop_in_python_measures_a_command_or_an_answer(name: str) -> None:
    outcomes = Outcomes(PLAIN, False)
    scanning.is_compiled()
    with python_lines() as count:
        payload = PLAIN.encode(WIDE[name])
        assert outcomes.encoded(WIDE[name]) == ("", payload)
    assert count[0] < 1500


@pytest.mark.parametrize("name", WIDE)
def test_a_wide_value_is_decoded_a_run_at_a_time(name: str) -> None:
    payload, sizes, counting = encode(WIDE[name]), [], Codec()

    def decode(content: bytes) -> Any:
        sizes.append(len(content))
        return PLAIN.decode_trusted(content)

    counting.decode_trusted = decode
    assert encode(counting.decode(payload)) == encode(PLAIN.decode_result(payload)) == payload
    assert max(sizes) < 41_000 < len(payload)


@settings(max_examples=100, deadline=None)
@given(VALUES, st.integers(0, 8))
def test_the_compiled_parser_finds_the_same_depth(value: object, limit: int) -> None:
    assert scanning.overflows(encode(value), limit) == is_deeper(encode(value), limit)


@pytest.mark.parametrize("is_compiled", [True, False])
@pytest.mark.parametrize("last", [[], {}, [1], {1: 2}])
def test_the_depth_of_the_last_value_counts(
    monkeypatch: pytest.MonkeyPatch, is_compiled: bool, last: object
) -> None:
    monkeypatch.setattr(scanning, "is_compiled", lambda: is_compiled)
    value = [*[[]] * 40_000, nested(DEPTH_LIMIT - 2, last)]
    assert PLAIN.decode(encode(value)) == value
    with pytest.raises(BadCommand, match="nest deeper"):
        PLAIN.check(encode([value]))


@pytest.mark.parametrize("run_bytes", [1, 7, 50])
def test_runs_give_what_one_call_gives_for_any_bytes(
    monkeypatch: pytest.MonkeyPatch, run_bytes: int
) -> None:
    """A log of an earlier release may hold them, and must replay to the same results."""
    monkeypatch.setattr(scanning, "RUN_BYTES", run_bytes)
    monkeypatch.setattr(codec, "WIDE_BYTES", 0)
    payloads = [each for each in damaged_payloads(run_bytes) if is_wide(each)]
    expected = [outcome(PLAIN.decode_trusted, each) for each in payloads]
    assert [outcome(PLAIN.decode_long, each) for each in payloads] == expected
    assert 50 < expected.count(None) < len(expected) - 50


@pytest.mark.parametrize("was_enabled", [True, False])
def test_a_wide_command_has_a_slice_of_its_own_and_starts_no_collection(was_enabled: bool) -> None:
    seen = []

    class Watching(Echo):
        def apply(self, command: Any, context: Any) -> Any:
            seen.append((len(command), gc.isenabled()))

    commands = [[1], [2], [3], [4], WIDE["lists"], ["x" * 100_000]]
    log = b"".join(
        records.encode(index, 1, 0, records.Kind.COMMAND, encode(command))
        for index, command in enumerate(commands, 1)
    )
    replica = Replica(Watching(), clock=lambda: 0.0)
    (gc.enable if was_enabled else gc.disable)()
    try:
        applied = replica.apply(log)
        assert applied.last_applied == 5
        replica.apply(log, applied.offset)
    finally:
        gc.enable()
    assert seen == [*4 * [(1, was_enabled)], (100_000, False), (1, was_enabled)]


def test_a_wide_value_is_not_freed_in_one_step() -> None:
    payload, before = PLAIN.encode([{1: [1]}] * 100_000), sys.getallocatedblocks()
    with codec.collector_paused():
        PLAIN.decode_long(payload)
        assert sys.getallocatedblocks() - before > 200_000
    assert sys.getallocatedblocks() - before < 20_000
