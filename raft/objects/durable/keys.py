"""Keys as bytes whose order is that of the keys, and which can be decoded without a class.

Each part begins with a letter for its type. A prefix of a string or a tuple is a prefix of its
bytes.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from itertools import repeat
from typing import Any, Final
from uuid import UUID

import msgspec

from raft.objects.durable.shapes import Misfit, Shape

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_MIDDLE: Final = 1 << 71
_INVERTED: Final = bytes(range(255, -1, -1))
_END: Final = b"\0\1"
_CLOSE: Final = b"\1"


def _number(tag: bytes, number: int) -> bytes:
    return tag + (number + _MIDDLE).to_bytes(9)


def _float(key: float) -> bytes:
    if key != key:
        raise ValueError("NaN has no place in the order")
    content = struct.pack(">d", key + 0.0)
    return b"f" + (
        content.translate(_INVERTED) if key < 0 else bytes([content[0] | 128, *content[1:]])
    )


def _decimal(given: Decimal | int) -> bytes:
    if not (key := Decimal(given)).is_finite():
        raise ValueError("it has no place in the order")
    digits = "".join(map(str, key.as_tuple().digits)).rstrip("0").encode()
    content = _number(b"", key.adjusted() if key else 0) + digits + b"\0"
    return b"n-" + content.translate(_INVERTED) if key < 0 else b"n%d" % bool(key) + content


_KINDS: Final[dict[str, tuple[Any, Callable[[Any], bytes]]]] = {
    "str": (str, lambda key: b"s%b\0\1" % key.encode().replace(b"\0", b"\0\xff")),
    "bytes": (bytes, lambda key: b"b%b\0\1" % key.replace(b"\0", b"\0\xff")),
    "int": (int, lambda key: _number(b"i", key)),
    "bool": (bool, lambda key: _number(b"?", key)),
    "float": (float | int, _float),
    "Decimal": (Decimal | int, _decimal),
    "UUID": (UUID, lambda key: b"u" + key.bytes),
    "date": (date, lambda key: _number(b"d", (key - date.min).days)),
    "datetime": (datetime, lambda key: _number(b"t", (key - _EPOCH) // _MICROSECOND)),
    "timedelta": (timedelta, lambda key: _number(b"D", key // _MICROSECOND)),
}
_OF_NUMBER: Final[dict[bytes, Callable[[int], Any]]] = {
    b"i": int,
    b"?": bool,
    b"d": lambda days: date.min + timedelta(days),
    b"t": lambda count: _EPOCH + count * _MICROSECOND,
    b"D": lambda count: count * _MICROSECOND,
}
_AS_STRINGS: Final = {each.__name__: each for each in (Decimal, UUID, date, datetime, timedelta)}


def encoder(shape: Shape) -> Callable[[Any], bytes]:
    """Return the encoder for keys of `shape`; raise `Misfit` if they have no order."""
    if shape.kind in ("tuple", "list"):
        items = [encoder(each) for each in shape.items]

        def of_tuple(key: Any) -> bytes:
            if not isinstance(key, tuple) or (shape.kind == "tuple" and len(key) > len(items)):
                raise Misfit(f"expected a key like {shape}")
            each = repeat(items[0]) if shape.kind == "list" else items
            return b"(%b\1" % b"".join([item(part) for item, part in zip(each, key, strict=False)])

        return of_tuple
    kinds = {type(each).__name__ for each in shape.values} or {shape.kind}
    if len(kinds) > 1 or not kinds <= _KINDS.keys():
        raise Misfit(f"keys must have an order, which {shape} lacks")
    accepted, encode = _KINDS[kinds.pop()]

    def of_scalar(key: Any) -> bytes:
        if not isinstance(key, accepted) and not (
            isinstance(key, Enum) and isinstance(key := key.value, accepted)
        ):
            raise Misfit(f"expected a key like {shape}, got {type(key).__name__}")
        try:
            return encode(key)
        except (TypeError, ValueError, OverflowError) as error:
            raise Misfit(f"this key is no valid {shape}: {error}") from None

    return of_scalar


def prefix_of(content: bytes) -> bytes:
    """Return what all keys begin with that extend the string, bytes or tuple in `content`."""
    return content[: -len(_CLOSE if content[:1] == b"(" else _END)]


def decode(content: bytes) -> Any:
    """Return a key. An enum's member comes as its value, and a datetime in UTC."""
    return _part(content, 0)[0]


def _part(content: bytes, at: int) -> tuple[Any, int]:
    tag, at = content[at : at + 1], at + 1
    if tag in b"sb":
        end = content.index(_END, at)
        found = content[at:end].replace(b"\0\xff", b"\0")
        return found.decode() if tag == b"s" else found, end + 2
    if tag in _OF_NUMBER:
        return _OF_NUMBER[tag](int.from_bytes(content[at : at + 9]) - _MIDDLE), at + 9
    if tag == b"(":
        parts = []
        while content[at] != _CLOSE[0]:
            part, at = _part(content, at)
            parts.append(part)
        return tuple(parts), at + 1
    if tag == b"u":
        return UUID(bytes=content[at : at + 16]), at + 16
    if tag == b"f":
        bits = content[at : at + 8]
        bits = bytes([bits[0] & 127, *bits[1:]]) if bits[0] & 128 else bits.translate(_INVERTED)
        return struct.unpack(">d", bits)[0], at + 8
    sign = "-" if content[at] == ord("-") else ""
    rest = content[at + 1 :].translate(_INVERTED if sign else None)
    digits, exponent = rest[9 : rest.index(0, 9)].decode(), int.from_bytes(rest[:9]) - _MIDDLE
    shift = exponent + 1 - len(digits) if digits else 0
    text = digits + "0" * shift if 0 < shift < 30 else f"{digits or 0}E{shift}"
    return Decimal(sign + text), at + 11 + len(digits)


def from_plain(shape: Shape, plain: Any) -> Any:
    """Return the key that JSON or an old snapshot gives as `plain`."""
    if shape.kind in ("tuple", "list"):
        items = repeat(shape.items[0]) if shape.kind == "list" else shape.items
        return tuple(map(from_plain, items, plain))
    return msgspec.convert(plain, _AS_STRINGS[shape.kind]) if shape.kind in _AS_STRINGS else plain
