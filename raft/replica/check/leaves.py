"""Reads the values that are neither containers nor objects with fields, for `survey`."""

from __future__ import annotations

import copyreg
import math
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from itertools import count, islice, repeat
from operator import attrgetter, length_hint, methodcaller
from types import EllipsisType
from typing import Any, Final

import msgspec
from zlib_ng.zlib_ng import crc32

Batch = list[Any]

NONE: Final = 0x1F0E_5EED_0BAD_CAFE
"""The mark of None, whose own hash differs between processes."""

SKIPPED: Final = (NONE,)
"""The mark of an object that is not compared."""

_EMPTY: Final = NONE + 1
_BOOLS: Final = {False: 0x2FA1_5E17, True: 0x17E5_E0D3}
_LARGEST: Final = 1 << 60
"""Python hashes a larger number modulo a prime."""

_COMPARED_ITEMS: Final = 100
_EPOCHS: Final = datetime(1970, 1, 1), datetime(1970, 1, 1, tzinfo=UTC)  # noqa: DTZ001


def crc_of(text: str) -> int:
    """Return a hash of `text` that is the same in all processes."""
    return crc32(text.encode(errors="surrogatepass"))


def tagged(tag: str, *columns: Iterable[Any]) -> Batch:
    """Return a mark for each row of the `columns` that differs from those with other tags."""
    return list(map(hash, zip(repeat(crc_of(tag)), *columns, strict=False)))


def marks(kind: Any, values: Batch, is_portable: bool) -> Batch:
    """Return the marks of values of one `kind`, or nothing if they are not simple values."""
    if kind is str:
        if is_portable:
            return tagged("str", map(crc_of, values))
        # The hash of an empty string is that of 0.
        return values if all(values) else [each or _EMPTY for each in values]
    if kind is int or kind is float:
        # The sum is quicker than the maximum, and a NaN makes it NaN.
        total = sum(values)
        is_plain = min(values) >= 0 and (total < _LARGEST or max(values) < _LARGEST <= total)
        return values if is_plain else list(map(_number, values))
    if kind is bool:
        return list(map(_BOOLS.__getitem__, values))
    if kind is bytes or kind is bytearray:
        return tagged("bytes", map(len, values), map(crc32, values))
    if kind is Decimal:
        return tagged("Decimal", map(_decimal, values))
    if kind is datetime:
        return tagged("datetime", map(_since_epoch, values))
    if issubclass(kind, Enum):
        return _members(kind, values, is_portable)
    return [_EMPTY] * len(values) if kind is EllipsisType else []


def _number(value: float) -> float:
    """Replace the numbers whose hashes say too little: -1 has that of -2, and NaN its address."""
    if value != -1 and -_LARGEST < value < _LARGEST:
        return value
    return NONE - crc_of(
        hex(int(value)) if type(value) is int or math.isfinite(value) else f"{value}"
    )


def _decimal(value: Decimal) -> object:
    return (value < 0, value.copy_abs()) if value.is_finite() else crc_of(str(value))


def _since_epoch(value: datetime) -> object:
    is_aware = value.utcoffset() is not None
    return is_aware, value - _EPOCHS[is_aware]


def _members(kind: Any, members: Batch, is_portable: bool) -> Batch:
    """A member of an `IntEnum` or a `StrEnum` equals its value."""
    for base in int, str:
        if issubclass(kind, base):
            plain = int.__int__ if base is int else str.__str__
            return marks(base, list(map(plain, members)), is_portable)
    ids = list(map(id, members))
    texts = {at: crc_of(repr(it)) for at, it in dict(zip(ids, members, strict=True)).items()}
    return tagged("Enum", map(texts.__getitem__, ids))


def notation(kind: type, values: Batch) -> int:
    """Return a checksum of what tells equal values apart, such as Decimal("2.50") from 2.5."""
    if kind is Decimal:
        # A look-up in a `defaultdict` may have added a zero.
        return sum(map(hash, map(str, filter(None, values))))
    if kind is datetime:
        names = map(getattr, map(attrgetter("tzinfo"), values), repeat("key"), repeat(""))
        return sum(map(hash, zip(map(datetime.utcoffset, values), names, strict=True)))
    return 0


def is_iterator(kind: type) -> bool:
    """Return whether `kind` is a generator, or another of Python's own iterators.

    The objects of libraries that have `__next__` are mostly helpers, such as files and parsers.
    The result of `iter(function, sentinel)` has no position of its own.
    """
    is_own = kind.__module__ in ("builtins", "itertools") and kind.__name__ != "callable_iterator"
    return is_own and hasattr(kind, "__next__")


def copy_of(value: Any) -> Any:
    """Return a deep copy, also of a count and of a running hash."""
    if type(value) is count:
        # From Python 3.14 on, only its `repr` tells its position, as in "count(5, 2)".
        return count(*msgspec.json.decode(f"[{repr(value)[6:-1]}]"))
    return value.copy() if hasattr(type(value), "hexdigest") else deepcopy(value)


def _next_items(iterator: Iterable[Any]) -> tuple[None, Batch]:
    """Two iterators at one position may be built differently, so only their items count."""
    return None, [length_hint(iterator), *islice(copy_of(iterator), _COMPARED_ITEMS)]


def contents(kind: Any, values: Batch) -> list[Sequence[Any] | None]:
    """Return the data of each object of one `kind`, or None for an object that hides its data."""
    read: Callable[[Any], Any]
    if issubclass(kind, sqlite3.Connection):
        read = _rows
    elif is_iterator(kind):
        read = _next_items
    elif hasattr(kind, "hexdigest"):
        read = methodcaller("hexdigest")
    else:
        read = copyreg.dispatch_table.get(kind) or methodcaller("__reduce_ex__", 4)
    return [_content(read, each) for each in values]


def _content(read: Callable[[Any], Any], value: object) -> Sequence[Any] | None:
    """`read` returns what `__reduce__` would: a text, or a class with its arguments and state."""
    try:
        parts = read(value)
    except Exception:
        return None
    if parts is None or isinstance(parts, str):
        return parts and [parts]
    if len(parts) == 2:
        return tuple(parts[1])
    return [*parts[1:3], *(list(each or ()) for each in parts[3:5])]


def _rows(connection: sqlite3.Connection) -> str | None:
    """Describe a database in memory. One on disk is not a part of the state."""
    is_on_disk = connection.execute("PRAGMA database_list").fetchone()[2].startswith("/")
    return None if is_on_disk else str(sum(map(crc_of, connection.iterdump())))
