"""Validation of the keys and bounds that a command passes to a table, before any comparison.

A binary search compares a key with some rows only, and which ones depends on the leaves. So a key
that cannot be compared with all rows, such as NaN, would have another effect on each node.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from itertools import repeat
from typing import Any, Final
from uuid import UUID

from raft.objects.earlier.specs import TypeSpec
from raft.objects.earlier.values import BadValue

Comparable = Callable[[Any], Any]
"""Returns a key in a form that can be ordered among all rows, or raises `BadValue`."""

_NUMBERS: Final = (int, float, Decimal, Fraction)
_TYPES: Final[dict[str, tuple[type, ...]]] = {
    **dict.fromkeys(("bool", "int", "float", "Decimal"), _NUMBERS),
    "str": (str,),
    "bytes": (bytes, bytearray),
    "UUID": (UUID,),
    "datetime": (datetime,),
    "date": (date,),
    "time": (time,),
    "timedelta": (timedelta,),
}


def comparable(spec: TypeSpec, path: str) -> Comparable:
    """Return the `Comparable` for keys of `spec`. A tuple may be shorter or longer than a key."""
    if spec.kind in ("tuple", "list"):
        return _of_tuple(spec, path)
    kind = spec.kind
    if kind == "enum":
        kind = "str" if isinstance(spec.values[0], str) else "int"
    accepted = _TYPES[kind]

    def check(key: Any) -> Any:
        if not isinstance(key, accepted) or (kind == "date" and isinstance(key, datetime)):
            raise BadValue(f"{path}: expected a key like {kind}, got {type(key).__name__}")
        if key.is_nan() if isinstance(key, Decimal) else key != key:
            raise BadValue(f"{path}: NaN has no place in the order of the keys")
        return _with_fixed_offset(key, path) if kind in ("datetime", "time") else key

    return check


def _of_tuple(spec: TypeSpec, path: str) -> Comparable:
    items = [comparable(each, path) for each in spec.items]

    def check(key: Any) -> Any:
        if not isinstance(key, tuple):
            raise BadValue(f"{path}: expected a tuple as the key, got {type(key).__name__}")
        checks = repeat(items[0]) if spec.kind == "list" else items
        checked = tuple([item(each) for item, each in zip(checks, key, strict=False)])
        return checked + key[len(checked) :]

    return check


def _with_fixed_offset(key: Any, path: str) -> Any:
    """Replace the time zone of `key` by its fixed UTC offset; raise `BadValue` if it has no zone.

    By PEP 495, a time in a zone's repeated hour would equal no time of another zone.
    """
    if (offset := key.utcoffset()) is None:
        raise BadValue(f"{path}: a key without a time zone has no place in the order")
    return key if type(key.tzinfo) is timezone else key.replace(tzinfo=timezone(offset))
