"""Translating in steps gives what msgspec gives at once, and refuses what it refuses."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raft.codec import UNREADABLE, scanning
from raft.codec.scanning import RUN_BYTES, finish
from raft.ops.api import transcoding

TEXTS = st.text('a"\\[]{},: \né\U0001f600', max_size=30)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.floats(-1e30, 1e30) | TEXTS,
    lambda inner: st.lists(inner, max_size=20) | st.dictionaries(TEXTS, inner),
)


def in_short_runs(text: bytes, run_bytes: int) -> Any:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(transcoding, "WIDE_BYTES", 0)
        patch.setattr(transcoding, "RUN_BYTES", run_bytes)
        return msgspec.msgpack.decode(finish(transcoding.from_json(text, 32)))


@given(VALUES, st.sampled_from([None, 1]), st.booleans(), st.integers(2, 60))
def test_json_is_read_in_runs(value: Any, indent: int | None, escapes: bool, size: int) -> None:
    text = json.dumps(value, indent=indent, ensure_ascii=escapes).encode()
    assert in_short_runs(text, size) == value


@given(VALUES, st.integers(0, 99), st.sampled_from(["", *'",:[]{}\\ 1']), st.integers(2, 60))
@example([1, 2], 4, "", 2)
@example({"a": 1}, 4, ",", 2)
def test_damaged_json_is_judged_alike(value: Any, at: int, put: str, size: int) -> None:
    whole = json.dumps(value)
    at %= len(whole)
    text = (whole[:at] + put + whole[at + 1 :]).encode()
    try:
        wanted = msgspec.msgpack.decode(msgspec.msgpack.encode(msgspec.json.decode(text)))
    except UNREADABLE:
        with pytest.raises(UNREADABLE):
            in_short_runs(text, size)
    else:
        assert in_short_runs(text, size) == wanted


@pytest.mark.parametrize("size", [2, 5, 60])
@pytest.mark.parametrize(
    "text", ["[1,]", "[1, ]", "[,1]", '{"a":1,}', "{1:2}", "[1}", "[] 1", '"a']
)
def test_misplaced_punctuation_is_refused(text: str, size: int) -> None:
    with pytest.raises(UNREADABLE):
        in_short_runs(text.encode(), size)


@given(VALUES, st.integers(2, 60))
def test_json_is_written_in_runs(value: Any, size: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(transcoding, "is_wide", bool)
        patch.setattr(scanning, "RUN_BYTES", size)
        text = finish(transcoding.to_json(msgspec.msgpack.encode(value)))
    assert text == msgspec.json.encode(value)


@pytest.mark.parametrize("value", [[[[]]] * 50_000, [[[0] * 99_999]], {"k": "\n" * 99_999}])
def test_a_long_document_takes_a_step_for_each_run(value: Any) -> None:
    text = msgspec.json.encode(value)
    assert len(list(transcoding.from_json(text, 32))) >= len(text) // RUN_BYTES
