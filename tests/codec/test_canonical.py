"""Equal values have equal bytes, however they came about."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Any

import attrs
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft.codec import RESULT_DEPTH_LIMIT, Codec
from raft.codec.canonical import canonical_encoder
from raft.errors import ResultDropped
from raft.replica.digest import Digest
from raft.replica.outcomes import Outcomes

encode = canonical_encoder(None)
NEGATIVE_NAN = struct.unpack(">d", bytes.fromhex("fff8000000000000"))[0]


class Seats(msgspec.Struct):
    taken: dict[int, str]


@dataclass
class Rows:
    taken: dict[int, str]


@attrs.frozen
class Boats:
    taken: dict[int, str]


scalars = st.none() | st.booleans() | st.integers(-(1 << 63), (1 << 64) - 1) | st.text(max_size=3)
keys = scalars | st.binary(max_size=3) | st.tuples(st.integers(0, 3))
values = st.recursive(
    scalars | st.floats(allow_nan=False),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(keys, inner, max_size=4),
    max_leaves=12,
)


def turned(value: Any) -> Any:
    """Return an equal value whose dicts were filled the other way round."""
    if isinstance(value, dict):
        return {key: turned(value[key]) for key in reversed(value)}
    return [turned(each) for each in value] if isinstance(value, list) else value


@given(values)
def test_the_order_in_which_a_dict_was_filled_changes_nothing(value: Any) -> None:
    """sc-SM3."""
    assert encode(value) == encode(turned(value))
    assert len(encode(value)) == len(msgspec.msgpack.encode(value))


@pytest.mark.parametrize("count", [15, 16, 65_535, 65_536])
def test_what_is_put_in_order_is_message_pack(count: int) -> None:
    value = dict.fromkeys(range(count))
    assert msgspec.msgpack.decode(encode(dict(reversed(value.items())))) == value
    assert msgspec.msgpack.decode(encode([{1: None}] * count)) == [{1: None}] * count


def test_the_bytes_are_those_of_earlier_releases() -> None:
    """Digests cover them. With a key that is no text, shorter texts come first in every dict."""
    value = [{"b": 1, "aa": [2.5, None]}, {300: (), -1: {b"z", b""}, (1,): [[True]]}]
    assert encode(value).hex() == (
        "9282a16201a2616192cb4004000000000000c08391019191c3cd012c90ff92c400c4017a"
    )


@pytest.mark.parametrize("kind", [dict, Seats, Rows, Boats])
def test_an_applications_own_types_are_put_in_order_too(kind: Any) -> None:
    one, other = {3: "ann", 1: "bob"}, {1: "bob", 3: "ann"}
    assert encode(kind(one)) == encode(kind(other)) != encode(kind({1: "ann", 3: "bob"}))
    hooked = canonical_encoder(lambda each: each.real)
    assert hooked({2: 1j, 1: 2}) == hooked({1: 2, 2: 1j})


def test_members_of_a_set_are_put_in_order_whatever_their_types() -> None:
    assert encode({"a", 1, b"x"}) == encode({b"x", "a", 1}) == bytes.fromhex("9301a161c40178")


def test_what_is_no_number_has_one_form() -> None:
    """Processors differ in its bits: the same sum is another NaN on another server."""
    assert encode([NEGATIVE_NAN]) == encode([float("nan")])
    told = []
    for value in (NEGATIVE_NAN, float("nan")):
        outcomes = Outcomes(Codec(), False)
        outcomes.answered(value, 1)
        outcomes.digest.reach(1, b"", 0, 0)
        told.append(outcomes.digest.value)
    assert told[0] == told[1] != Digest().value


def test_how_deep_a_result_may_nest_does_not_depend_on_who_calls() -> None:
    """Python's limit of recursion is reached earlier where more calls are under way."""

    def nested(depth: int) -> list[Any]:
        value: list[Any] = []
        for _ in range(depth - 1):
            value = [value]
        return value

    outcomes = Outcomes(Codec(), False)
    deepest = nested(RESULT_DEPTH_LIMIT)
    assert outcomes.answered(deepest, 1) == ("", msgspec.msgpack.encode(deepest))
    assert outcomes.answered({1: nested(RESULT_DEPTH_LIMIT)}, 2)[0] == ResultDropped.code
    assert outcomes.answered(nested(RESULT_DEPTH_LIMIT + 1), 2)[0] == ResultDropped.code
    assert outcomes.encoded(nested(RESULT_DEPTH_LIMIT + 1))[0] == ResultDropped.code
