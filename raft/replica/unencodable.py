"""Finds the part of a result that cannot be encoded, so that the error can name it."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator
from typing import Any

import attrs
import msgspec

from raft.codec import RESULT_DEPTH_LIMIT


def unencodable_part(result: Any, encode: Callable[[Any], object]) -> tuple[str, str]:
    """Return the place of the innermost part that `encode` refuses, and the name of its class.

    The place is one such as `result[...].address`. It has no keys, since they may be secrets.
    """
    place = "result"
    for _ in range(RESULT_DEPTH_LIMIT):
        refused = (each for each in _parts(result) if _is_refused(each[1], encode))
        if (found := next(refused, None)) is None:
            break
        place, result = place + found[0], found[1]
    return place, type(result).__name__


def _is_refused(value: object, encode: Callable[[Any], object]) -> bool:
    try:
        encode(value)
    except Exception:
        return True
    return False


def _parts(value: Any) -> Iterator[tuple[str, object]]:
    kind: Any = type(value)
    if issubclass(kind, dict):
        yield from ((" (a key)", key) for key in dict.keys(value))
        yield from (("[...]", each) for each in dict.values(value))
    elif kind in (list, tuple, set, frozenset):
        yield from (("[...]", each) for each in value)
    else:
        yield from ((f".{name}", getattr(value, name, None)) for name in _field_names(kind))


def _field_names(kind: Any) -> list[str]:
    if issubclass(kind, msgspec.Struct):
        return list(kind.__struct_fields__)
    if dataclasses.is_dataclass(kind):
        return [each.name for each in dataclasses.fields(kind)]
    return list(attrs.fields_dict(kind) if attrs.has(kind) else getattr(kind, "_fields", ()))
