"""Compares a nested record with the stored one in its place, as an older caller sees both.

It has no key, so one that differs may be an edit or a new record.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from decimal import Decimal
from enum import Enum, auto
from typing import Any, Final

from raft.objects.durable.callers.tracing import Stored, dumping_with, maps_in
from raft.objects.durable.values.containers import ARRAYS
from raft.objects.durable.values.converters import READING, VALUE, is_wrapper
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.specs import ValueTypeError
from raft.objects.durable.values.unknown_fields import UnknownFields

_IS_RECORD: Final[Any] = object()
"""A key that no dict of the application has."""
_NAN: Final = object()


class Likeness(Enum):
    """How a record relates to the one that it replaces."""

    EQUAL = auto()
    EXTENDED = auto()
    """Only its lists and dicts of records differ, and they have all their old items or keys."""
    DIFFERENT = auto()


class Hiding(UnknownFields):
    """Leaves out the fields that the caller lacks."""

    def __init__(self, names: Mapping[type, list[str]]) -> None:
        super().__init__()
        self._names = names

    def complete(self, converter: Record, record: Any, plain: dict[str, Any], old: Any) -> None:
        """See `FieldKeeper`."""
        for name in self._names.get(converter.cls, ()):
            plain.pop(name, None)


def likeness_of(stored: Stored, lacked: Mapping[type, list[str]]) -> Likeness:
    """Compare a record with its `old` map, apart from the `lacked` fields of each class."""
    converter, how = stored.converter, dumping_with(_Comparing(lacked))
    how.has_marks = False
    # A command may replace a record that this release cannot read.
    with suppress(ValueTypeError):
        both = stored.record, converter.load(stored.old, READING)
        new, old = (_uniform(converter.dump(each, how, None)) for each in both)
        if new == old:
            return Likeness.EQUAL
        if _extends(new, old):
            return Likeness.EXTENDED
    return Likeness.DIFFERENT


class _Comparing(Hiding):
    """Tells records from dicts, and keeps their decimals, since equal ones differ as text."""

    def complete(self, converter: Record, record: Any, plain: dict[str, Any], old: Any) -> None:
        super().complete(converter, record, plain, old)
        for name, at, _, _ in converter.slots:
            if at in plain:
                value = record[name] if isinstance(record, dict) else getattr(record, name)
                plain[at] = _with_decimals(value, plain[at])
        plain[_IS_RECORD] = True


def _with_decimals(value: Any, plain: Any) -> Any:
    if isinstance(value, Decimal) and value.is_finite():
        return value
    if is_wrapper(plain):
        return plain | {VALUE: _with_decimals(value, plain[VALUE])}
    if isinstance(value, deque) and type(plain) is tuple:
        return {"maxlen": value.maxlen, "items": _with_decimals([*value], plain[-1])}
    if isinstance(value, list | tuple) and type(plain) in ARRAYS:
        return [*map(_with_decimals, value, plain)]
    is_dict = type(plain) is dict and not _is_record(plain)
    if is_dict and isinstance(value, Mapping) and len(value) == len(plain):
        return dict(zip(plain, map(_with_decimals, value.values(), plain.values()), strict=True))
    return plain


def _uniform(plain: Any) -> Any:
    """Return a plain form with lists for all arrays, and without NaN, which differs from itself."""
    if type(plain) is dict:
        return {at: _uniform(each) for at, each in plain.items()}
    if type(plain) in ARRAYS:
        return [*map(_uniform, plain)]
    return _NAN if type(plain) is float and math.isnan(plain) else plain


def _extends(new: Any, old: Any) -> bool:
    """Return whether `new` is equal to `old`, or is `Likeness.EXTENDED`."""
    if new == old:
        return True
    if type(new) is not type(old) or type(new) not in (dict, list):
        return False
    if not any(map(_is_record, maps_in(new))):
        return False
    if type(old) is list:
        rest = iter(new)
        return all(each in rest for each in old)
    if _is_record(old) or is_wrapper(old):
        return new.keys() == old.keys() and all(_extends(new[at], old[at]) for at in old)
    # A record under the same key of a dict is the same one, whatever its values.
    return all(at in new and (_is_record(it) or _extends(new[at], it)) for at, it in old.items())


def _is_record(plain: Any) -> bool:
    found = plain[VALUE] if is_wrapper(plain) else plain
    return type(found) is dict and _IS_RECORD in found
