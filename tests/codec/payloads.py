"""Strategies and helpers for encoded values."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

import msgspec
from hypothesis import strategies as st

from raft.codec import DECODE_ERRORS

encode = msgspec.msgpack.encode


def outcome(decode: Callable[[bytes], object], payload: bytes) -> bytes | None:
    try:
        return encode(decode(payload))
    except DECODE_ERRORS:
        return None


def damaged_payloads(seed: int) -> Iterator[bytes]:
    """Yield short payloads of every form, most of them with a changed byte or another length."""
    rng = random.Random(seed)
    value = [{n % 7: [n, {"k": "é" * n, (n,): 0.5}], "x": [[]] * n} for n in range(0, 20, 3)]
    for _ in range(300):
        payload = bytearray(encode(value))
        for _ in range(rng.randrange(3)):
            at = rng.randrange(len(payload))
            payload[at : at + rng.choice([0, 1, 1, 1, 1, 999])] = rng.randbytes(1)
        yield bytes(payload)


SCALARS = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False)
    | st.text(st.characters(exclude_categories=["Cs"]))
    | st.binary()
)

VALUES = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=5)
        | st.dictionaries(st.text(st.characters(exclude_categories=["Cs"])), inner, max_size=5)
    ),
    max_leaves=20,
)


def nested(depth: int, inside: object = 1) -> object:
    """Return `inside` in `depth` lists."""
    for _ in range(depth):
        inside = [inside]
    return inside
