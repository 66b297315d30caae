"""Compares stored values by what they decode to, without running code of the application.

The bytes of two equal values may differ in the order of fields, in a default that is left out, in
an int for a float, and in further attributes. Schema format 1 has stored all these forms, and a row
keeps its bytes until it is written again.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from msgspec import msgpack

from raft.codec.canonical import canonical_encoder
from raft.objects.earlier.specs import PLAIN_ERRORS, TypeSpec, projected, strict_type, to_plain

_encode: Final = canonical_encoder(None)
_NESTED: Final = frozenset({dict, list, tuple})


def canonical_form(spec: TypeSpec, ignores_order: bool = False) -> Callable[[bytes], bytes]:
    """Return a function that gives equal bytes for equal stored values of `spec`.

    With `ignores_order`, a value that holds a `tuple[X, ...]` has all its tuples sorted, because
    one may have been built from a set.
    """
    decode = msgpack.Decoder(strict_type(spec, has_defaults=True)).decode
    kinds = {each.kind for each in spec.walk()}
    is_sorted, has_dates = ignores_order and "list" in kinds, "datetime" in kinds

    def canonical(content: bytes) -> bytes:
        try:
            value = decode(content)
        except PLAIN_ERRORS:
            value = projected(msgpack.decode(content), spec)
            with suppress(*PLAIN_ERRORS):
                value = decode(msgpack.encode(value))
        if is_sorted:
            return _encode(_sorted(to_plain(value)))
        # MessagePack's own form of a datetime has no offset, and a smaller range.
        return _encode(to_plain(value) if has_dates else value)

    return canonical


def _sorted(plain: Any) -> Any:
    if type(plain) not in _NESTED:
        return plain
    if type(plain) is dict:
        return {name: _sorted(it) if type(it) in _NESTED else it for name, it in plain.items()}
    if set(map(type, plain)) in ({int}, {str}):
        return sorted(plain)
    return sorted(map(_sorted, plain), key=_encode)
