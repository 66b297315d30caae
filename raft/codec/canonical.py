"""Canonical encoding: equal values get equal bytes, so that nodes can compare their results.

Two nodes may hold an equal dict or set in different orders, because one built it entry by entry and
the other restored it from a snapshot. The bits of a NaN depend on the processor. The encoder
therefore sorts dict items and set members by their encoded bytes, and gives every NaN the same
bits.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from raft.codec.encoding import safe_encoder
from raft.codec.scanning import header

Encoder = Callable[[object], bytes]

_NAN_BYTES: Final = bytes.fromhex("cb7ff8000000000000")
_NEGATIVE_NAN_BYTES: Final = bytes.fromhex("cbfff8000000000000")
"""The NaN that x86 processors produce for infinity minus infinity. ARM produces `_NAN_BYTES`."""
NAN: Final[float] = msgspec.msgpack.decode(_NAN_BYTES)
"""The canonical NaN."""

_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_LISTS: Final = (list, tuple)
_SETS: Final = (set, frozenset)


def canonical_encoder(hook: Callable[[Any], Any] | None) -> Encoder:
    """Return an encoder that produces equal bytes for equal values.

    For plain values the bytes are MessagePack. `hook` is msgspec's `enc_hook`.
    """
    # This encoder sorts sets, and dicts with only string keys. Other dicts raise TypeError.
    quick = safe_encoder(msgspec.msgpack.Encoder(enc_hook=hook, order="deterministic"))

    def encode(value: object) -> bytes:
        try:
            content = quick(value)
        except TypeError:
            content = ordered(value)
        return content.replace(_NEGATIVE_NAN_BYTES, _NAN_BYTES)

    def ordered(value: Any) -> bytes:
        if type(value) in _SCALARS:
            return quick(value)
        if isinstance(value, dict):
            pairs = [ordered(key) + ordered(value[key]) for key in value]
            # No encoded key is a prefix of another, so this sorts by key, then by value.
            pairs.sort()
            return header(len(pairs), True) + b"".join(pairs)
        if isinstance(value, _LISTS):
            if _SCALARS.issuperset(map(type, value)):
                return quick([*value])
            return header(len(value)) + b"".join(map(ordered, value))
        if isinstance(value, _SETS):
            return header(len(value)) + b"".join(sorted(map(ordered, value)))
        if (names := _field_names(type(value))) is not None:
            return ordered({name: getattr(value, name, None) for name in names})
        try:
            return quick(value)
        except TypeError:
            if hook is None:
                raise
            return ordered(hook(value))

    return encode


def _field_names(kind: type) -> list[str] | None:
    """Return the fields of a msgspec Struct, a dataclass or an attrs class; None for others."""
    if (names := getattr(kind, "__struct_fields__", None)) is not None:
        return list(names)
    if (fields := getattr(kind, "__dataclass_fields__", None)) is not None:
        return list(fields)
    if (attributes := getattr(kind, "__attrs_attrs__", None)) is not None:
        return [attribute.name for attribute in attributes]
    return None
