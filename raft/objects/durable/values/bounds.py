"""Bounds of ranges among keys that contain datetimes or times.

Python does not compare one that has a time zone with one that has none. Their encodings do have an
order, in which a range would take all keys of the other kind, or none.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

from raft.objects.durable.values import keys
from raft.objects.durable.values.specs import TypeSpec, ValueTypeError

_encode: Final = keys.encoder(TypeSpec("datetime"))
_UTC_MIN: Final = datetime.min.replace(tzinfo=UTC)
_UTC_MAX: Final = datetime.max.replace(tzinfo=UTC)
_NAIVE_MIN: Final = _encode(_UTC_MIN.replace(tzinfo=None))
_NAIVE_MAX: Final = _encode(_UTC_MAX.replace(tzinfo=None))
_AWARE_MAX: Final = _encode(_UTC_MAX)
_ABOVE_AWARE_MINS: Final = _encode(_UTC_MIN + timedelta(days=1))
_BELOW_AWARE_MAXES: Final = _encode(_UTC_MAX - timedelta(days=1))
"""The offset of a zone is less than a day."""


def has_times(spec: TypeSpec) -> bool:
    """Return whether bounds among keys of this spec need `comparable`."""
    return spec.kind in ("datetime", "time") or any(map(has_times, spec.items))


def comparable(bound: bytes, has_prefix: Callable[[bytes], bool]) -> bytes:
    """Return the bound to search for, or raise `ValueTypeError` if it does not suit all keys.

    `has_prefix` returns whether a key begins with the given bytes. As in Python, a part of a tuple
    is compared only if all earlier parts are equal. `datetime.min` and `max` suit both kinds.
    """
    for start, end in keys.time_spans(bound):
        before = bound[:start]
        part = bound[start:end]
        if not has_prefix(before + part[:1].swapcase()):
            continue
        if part == _NAIVE_MIN or b"t" < part < _ABOVE_AWARE_MINS:
            part = _NAIVE_MIN
        elif part != _NAIVE_MAX and part <= _BELOW_AWARE_MAXES:
            raise _other_kind(part)
        elif not has_prefix(before + b"t"):
            part = _NAIVE_MAX
        elif has_prefix(before + _NAIVE_MAX):
            # That key is stored before those with a zone, so no bound separates it from the rest.
            raise _other_kind(part)
        else:
            part = _AWARE_MAX
        bound = before + part + bound[end:]
    return bound


def _other_kind(part: bytes) -> ValueTypeError:
    kind = type(keys.decode(part)).__name__
    own, other = ("with", "without") if part[:1].islower() else ("without", "with")
    return ValueTypeError(
        f"its bound is a {kind} {own} a time zone, and cannot be compared with a stored {kind} "
        f"{other} one",
        "give both a zone, as datetime.now(UTC) does. The rows without one come first in a scan",
    )
