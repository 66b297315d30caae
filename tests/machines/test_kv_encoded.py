"""The key-value store with wide commands, which it takes in steps and never decodes as a whole."""

from __future__ import annotations

import sys
from itertools import pairwise
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft.codec import PLAIN, scanning
from raft.codec.scanning import finish
from raft.formats.records import Kind, encode_registration, session_id, session_payloads
from raft.formats.records import encode as record
from raft.machines import encoded
from raft.machines.encoded import comparing, normalizing
from raft.machines.kv import KeyValueStore
from raft.replica import Replica
from tests.codec.payloads import damaged_payloads, outcome

encode = msgspec.msgpack.encode

WIDE = {"rows": [[1]] * 60_000}
ALIKE = st.sampled_from([0, 1, 1.0, True, -0.0, float("nan"), float("inf"), "a" * 9, b"a", None])
VALUES = st.recursive(
    ALIKE,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(ALIKE, inner, max_size=3),
    max_leaves=6,
)


def twin(value: Any) -> Any:
    """Return a value that is equal, unless it has a NaN, and has other bytes."""
    if isinstance(value, dict):
        return {twin(key): twin(value[key]) for key in reversed(value)}
    if isinstance(value, list):
        return [twin(each) for each in value]
    return float(value) if isinstance(value, int) else value


@settings(max_examples=200, deadline=None)
@given(VALUES, VALUES, st.sampled_from([9, 20, 1000]))
def test_encoded_values_compare_as_decoded_ones(one: Any, other: Any, run_bytes: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scanning, "RUN_BYTES", run_bytes)
        patch.setattr(encoded, "RUN_BYTES", run_bytes)
        for left, right in [(one, other), (one, one), (one, twin(one)), ([one, 1], [one, other])]:
            ours, theirs = encode(left), encode(right)
            assert finish(comparing(ours, theirs)) == (PLAIN.decode(ours) == PLAIN.decode(theirs))


@pytest.mark.parametrize("run_bytes", [1, 7, 50])
def test_any_bytes_are_normalized_or_refused_as_the_codec_would(
    monkeypatch: pytest.MonkeyPatch, run_bytes: int
) -> None:
    def normalized(payload: bytes) -> msgspec.Raw:
        return msgspec.Raw(finish(normalizing(payload)))

    monkeypatch.setattr(scanning, "RUN_BYTES", run_bytes)
    for payload in damaged_payloads(run_bytes):
        assert outcome(normalized, payload) == outcome(PLAIN.decode_trusted, payload)


@pytest.mark.parametrize("in_session", [False, True])
@pytest.mark.parametrize(
    ("command", "code", "then"),
    [
        (["set", "k", [WIDE]], "", [WIDE]),
        (["append", "k", WIDE], "", [WIDE, WIDE]),
        (["cas", "k", [WIDE], 1], "", 1),
        (["cas", "k", [WIDE, 1], 1], "", [WIDE]),
        (["delete", WIDE], "COMMAND_ERROR", [WIDE]),
    ],
    ids=["set", "append", "cas", "failed cas", "wide key"],
)
def test_a_wide_command_takes_many_turns_and_few_objects(
    command: list[Any], code: str, then: Any, in_session: bool
) -> None:
    replica, get = Replica(KeyValueStore()), encode(["get", "k"])
    replica.apply(record(1, 1, 0, Kind.COMMAND, encode(["set", "k", [WIDE]])))
    replica.apply(record(2, 1, 0, Kind.REGISTER, encode_registration(b"8 bytes.")))
    (numbered,) = session_payloads(session_id(2, b"8 bytes."), 1, 1, [encode(command)])
    entry = (Kind.SESSION_COMMAND, numbered) if in_session else (Kind.COMMAND, encode(command))
    before, blocks = replica.query(get), [sys.getallocatedblocks()]
    while not (results := replica.apply(record(3, 1, 0, *entry), 0, 3, 4, 0.0, True).results):
        blocks.append(sys.getallocatedblocks())
        assert replica.query(get) == before
    assert len(blocks) > 8
    assert max(abs(one - other) for one, other in pairwise(blocks)) < 10_000
    assert (results[0][0], replica.query(get)) == (code, ("", encode(then)))


def test_the_work_for_a_command_that_is_skipped_meanwhile_serves_no_other() -> None:
    replica = Replica(KeyValueStore())
    log = [record(n, 1, 0, Kind.COMMAND, encode(["set", str(n), WIDE])) for n in (1, 2)]
    assert replica.apply(log[0], deadline=0.0, may_pause=True).last_applied == 0
    replica.skips.expect(1)
    for each in log:
        replica.apply(each)
    assert replica.machine.query(["scan", "", 9]) == [["2", WIDE]]


def test_a_subclass_gets_plain_values_and_keeps_its_own_version() -> None:
    class Counting(KeyValueStore):
        machine_version = 7

        def apply(self, command: Any, context: Any) -> Any:
            super().apply(command, context)
            return len(command[2]["rows"]) + len(self.query(["get", "k"])["rows"])

    replica = Replica(Counting())
    entry = record(1, 1, 0, Kind.COMMAND, encode(["set", "k", WIDE]))
    assert replica.apply(entry, 0, 1, 2).results == [("", encode(120_000))]
    assert (replica.machine_version, replica.versions.has_any, replica.quota) == (7, False, None)
