"""Keys as bytes whose order is that of the keys, and which can be decoded without a class.

Format:

Each part of a key begins with a letter for its type. A *number* is the value plus 2^71, in nine
bytes with the most significant first.

    s  str        UTF-8, in which 00 becomes 00 ff; then 00 01
    b  bytes      likewise
    i  int        a number
    ?  bool       a number
    f  float      IEEE 754 with the sign bit set; for a negative one, with all bits inverted
    n  Decimal    "0", "1" or "-" for its sign; a number for the exponent of its first digit; its
                  digits without trailing zeros; 00. For a negative one, all after "-" is inverted
    u  UUID       its 16 bytes
    d  date       a number: days since 0001-01-01
    t  datetime   a number: microseconds since 1970 in UTC; "T" for one without a zone
    c  time       a number: microseconds since midnight in UTC; "C" for one without a zone
    D  timedelta  a number: microseconds
    (  tuple      its parts; then 01

A member of an enum is stored as its value, and a NamedTuple as a tuple. So a prefix of a string or
a tuple is a prefix of its bytes.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from itertools import chain, repeat
from operator import call
from typing import Any, Final
from uuid import UUID

import msgspec

from raft.objects.durable.values.converters import FormerValue
from raft.objects.durable.values.specs import TypeSpec, ValueTypeError

INTS: Final = range(-(1 << 63), 1 << 64)
"""The ints that MessagePack has, and so a change can report."""

_NAIVE_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001
_MICROSECOND: Final = timedelta(microseconds=1)
_MINUTE: Final = timedelta(minutes=1)
_DAY: Final = timedelta(days=1)
_FIRST_DAY: Final = date.min - _NAIVE_EPOCH.date()
_END_OF_DAYS: Final = date.max - _NAIVE_EPOCH.date() + _DAY
_MIDDLE: Final = 1 << 71
_INT_LETTER: Final = ord("i")
_INT_ZERO: Final = (_INT_LETTER << 72) + _MIDDLE
"""The ten bytes of the int 0, as one number. Ints are common keys, so they have fast paths."""
_INVERTED: Final = bytes(range(255, -1, -1))
_END: Final = b"\0\1"
_CLOSE: Final = b"\1"
_AFTER: Final = b"\xff"
"""Follows a key in a bound or an index's value that lies before the next key. It is never stored.

For a number among ints, such as 1.5 or 2**70, its exact value comes next.
"""


def _number(letter: bytes, number: int) -> bytes:
    return letter + (number + _MIDDLE).to_bytes(9)


def _int(key: Any) -> bytes:
    whole = math.floor(min(max(key, INTS.start - 1), INTS.stop))
    return _number(b"i", whole) + (
        b"" if whole == key and whole in INTS else _AFTER + _decimal(key)
    )


def _float(given: Any) -> bytes:
    if (key := float(given)) != key:
        raise ValueError("NaN has no place in the order")
    # The sum turns -0.0 into 0.0.
    content = struct.pack(">d", key + 0.0)
    content = content.translate(_INVERTED) if key < 0 else bytes([content[0] | 128]) + content[1:]
    return b"f" + content


def _decimal(given: Any) -> bytes:
    if (key := Decimal(given)).is_nan():
        raise ValueError("NaN has no place in the order")
    digits = "".join(map(str, key.as_tuple().digits)).rstrip("0").encode()
    exponent = _MIDDLE - 1 if key.is_infinite() else key.adjusted() if key else 0
    content = _number(b"", exponent) + digits + b"\0"
    return b"n-" + content.translate(_INVERTED) if key < 0 else b"n%d" % bool(key) + content


def _datetime(key: datetime) -> bytes:
    offset, since = key.utcoffset(), key.replace(tzinfo=None) - _NAIVE_EPOCH
    if offset is None:
        return _number(b"T", since // _MICROSECOND)
    return _number(b"t", (since - offset) // _MICROSECOND)


def _time(key: time) -> bytes:
    offset = key.utcoffset()
    since = datetime.combine(_NAIVE_EPOCH, key.replace(tzinfo=None)) - _NAIVE_EPOCH
    if offset is None:
        return _number(b"C", since // _MICROSECOND)
    return _number(b"c", (since - offset) // _MICROSECOND)


def _zone_for(since: timedelta, low: timedelta, end: timedelta) -> timezone:
    """Return UTC, or else the nearest zone in which `since` is from `low` up to `end`."""
    if low <= since < end:
        return UTC
    if since < low:
        return timezone(-((since - low) // _MINUTE) * _MINUTE)
    return timezone(-((since - end) // _MINUTE + 1) * _MINUTE)


def _aware_datetime(count: int) -> datetime:
    zone = _zone_for(since := count * _MICROSECOND, _FIRST_DAY, _END_OF_DAYS)
    return (_NAIVE_EPOCH + (since + zone.utcoffset(None))).replace(tzinfo=zone)


def _aware_time(count: int) -> time:
    zone = _zone_for(since := count * _MICROSECOND, timedelta(), _DAY)
    return (_NAIVE_EPOCH + since + zone.utcoffset(None)).time().replace(tzinfo=zone)


_NUMBERS: Final = (int, float, Decimal)
_KINDS: Final[dict[str, tuple[Any, Callable[[Any], bytes]]]] = {
    "str": (str, lambda key: b"s%b\0\1" % key.encode().replace(b"\0", b"\0\xff")),
    "bytes": (bytes | bytearray, lambda key: b"b%b\0\1" % key.replace(b"\0", b"\0\xff")),
    "int": (_NUMBERS, _int),
    "bool": (int, lambda key: _number(b"?", key)),
    "float": (_NUMBERS, _float),
    "Decimal": (_NUMBERS, _decimal),
    "UUID": (UUID, lambda key: b"u" + key.bytes),
    "date": (date, lambda key: _number(b"d", (key - date.min).days)),
    "datetime": (datetime, _datetime),
    "time": (time, _time),
    "timedelta": (timedelta, lambda key: _number(b"D", key // _MICROSECOND)),
}
_OF_NUMBER: Final[dict[bytes, Callable[[int], Any]]] = {
    b"?": bool,
    b"d": lambda days: date.min + timedelta(days),
    b"t": _aware_datetime,
    b"T": lambda count: _NAIVE_EPOCH + count * _MICROSECOND,
    b"c": _aware_time,
    b"C": lambda count: (_NAIVE_EPOCH + count * _MICROSECOND).time(),
    b"D": lambda count: count * _MICROSECOND,
}
_AS_STRINGS: Final = {it.__name__: it for it in (Decimal, UUID, date, datetime, time, timedelta)}


def encoder(spec: TypeSpec) -> Callable[[Any], bytes]:
    """Return the encoder for keys of `spec`; raise `ValueTypeError` if they have no order.

    The encoder raises `ValueTypeError` for a value that has no place among the keys. It also
    accepts bounds that are not keys, such as a shorter tuple.
    """
    if spec.kind in ("tuple", "list"):
        return _tuple_encoder(spec)
    kinds = spec.plain_types if spec.kind in ("enum", "flag") else {spec.kind}
    if len(kinds) != 1 or not kinds <= _KINDS.keys():
        raise ValueTypeError(
            f"keys must have an order, which {spec} lacks",
            "use a string, a number, a UUID, a date or time, an enum, or a tuple or NamedTuple",
        )
    accepted, encode = _KINDS[kinds.pop()]

    def of_scalar(key: Any) -> bytes:
        if issubclass(type(key), FormerValue):
            key = key._raft_key(spec)
        if not isinstance(key, accepted):
            if isinstance(key, Enum):
                key = spec.members.get(key.name, key.value) if spec.kind == "enum" else key.value
            if not isinstance(key, accepted):
                raise ValueTypeError(f"expected a key like {spec}, got {type(key).__name__}")
        try:
            return encode(key)
        except (ArithmeticError, TypeError, ValueError):
            raise ValueTypeError(
                f"this {type(key).__name__} is not a valid key like {spec}"
            ) from None

    def of_int(key: Any) -> bytes:
        if type(key) is int and key.bit_length() < 64:
            return (key + _INT_ZERO).to_bytes(10)
        return of_scalar(key)

    def of_str(key: Any) -> bytes:
        if type(key) is str and key.isascii() and "\0" not in key:
            return f"s{key}\0\1".encode()
        return of_scalar(key)

    return of_int if encode is _int else of_str if accepted is str else of_scalar


def _tuple_encoder(spec: TypeSpec) -> Callable[[Any], bytes]:
    items = [encoder(each) for each in spec.items]

    further = items[0] if spec.kind == "list" else lambda _: _AFTER

    def of_tuple(key: Any) -> bytes:
        if type(key) is not tuple and issubclass(type(key), FormerValue):
            key = key._raft_key(spec)
        if not isinstance(key, tuple):
            raise ValueTypeError(f"expected a key like {spec}, got {type(key).__name__}")
        each = items if len(key) <= len(items) else chain(items, repeat(further))
        return b"(%b\1" % b"".join(map(call, each, key))

    def of_pair(key: Any) -> bytes:
        if type(key) is tuple and len(key) == 2:
            return b"(" + items[0](key[0]) + items[1](key[1]) + _CLOSE
        return of_tuple(key)

    return of_pair if len(items) == 2 else of_tuple


def prefix_of(content: bytes) -> bytes:
    """Return what all keys begin with that extend the string, bytes or tuple in `content`."""
    if content[:1] not in b"(sb":
        raise ValueTypeError("only a string, bytes or a tuple can be a prefix", "use range()")
    return content[: -len(_CLOSE if content[:1] == b"(" else _END)]


def after_prefix(prefix: bytes) -> bytes:
    """Return the end of the range of the keys that extend a result of `prefix_of`."""
    if prefix[:1] == b"(":
        return prefix + _AFTER
    prefix = prefix.rstrip(_AFTER)
    return prefix[:-1] + bytes([prefix[-1] + 1])


def time_spans(content: bytes) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each datetime and time in a key or a bound."""
    at = 0
    while at < len(content):
        if content[at] in b"tTcC":
            yield at, at + 10
            at += 10
        else:
            at = at + 1 if content[at] in b"(\1\xff" else _part(content, at)[1]


def decode(content: bytes) -> Any:
    """Return a key. An enum's member comes as its value, and a datetime or time in UTC."""
    if len(content) == 10 and content[0] == _INT_LETTER:
        return int.from_bytes(content) - _INT_ZERO
    return _part(content, 0)[0]


def _part(content: bytes, at: int) -> tuple[Any, int]:
    """Return the part that begins at `at`, and where it ends."""
    letter, at = content[at : at + 1], at + 1
    if letter == b"i":
        if content[at + 9 : at + 11] == b"\xffn":
            return _number_between_ints(content, at + 11)
        return int.from_bytes(content[at : at + 9]) - _MIDDLE, at + 9
    if letter in (b"s", b"b"):
        end = content.index(_END, at)
        found = content[at:end].replace(b"\0\xff", b"\0")
        return found.decode() if letter == b"s" else found, end + 2
    if letter in _OF_NUMBER:
        return _OF_NUMBER[letter](int.from_bytes(content[at : at + 9]) - _MIDDLE), at + 9
    if letter == b"(":
        parts = []
        while content[at] != _CLOSE[0]:
            part, at = _part(content, at)
            parts.append(part)
        return tuple(parts), at + 1
    if letter == b"u":
        return UUID(bytes=content[at : at + 16]), at + 16
    if letter == b"f":
        bits = content[at : at + 8]
        bits = bytes([bits[0] & 127]) + bits[1:] if bits[0] & 128 else bits.translate(_INVERTED)
        return struct.unpack(">d", bits)[0], at + 8
    if letter == b"n":
        return _decimal_at(content, at)
    raise ValueError("these bytes are not a key")


def _number_between_ints(content: bytes, at: int) -> tuple[Any, int]:
    number, end = _decimal_at(content, at)
    if number.is_finite() and number == int(number):
        return int(number), end
    return float(number) if float(number) == number else number, end


def _decimal_at(content: bytes, at: int) -> tuple[Decimal, int]:
    sign = "-" if content[at] == ord("-") else ""
    rest = content[at + 1 :].translate(_INVERTED if sign else None)
    digits, exponent = rest[9 : rest.index(0, 9)].decode(), int.from_bytes(rest[:9]) - _MIDDLE
    shift = exponent + 1 - len(digits) if digits else 0
    text = digits + "0" * shift if 0 < shift < 30 else f"{digits or 0}E{shift}"
    return Decimal(sign + ("Infinity" if exponent == _MIDDLE - 1 else text)), at + 11 + len(digits)


def from_plain(spec: TypeSpec, plain: Any) -> Any:
    """Return the key, as `decode` would, that a change or an old snapshot gives as `plain`."""
    if spec.kind in ("tuple", "list"):
        items = repeat(spec.items[0]) if spec.kind == "list" else spec.items
        return tuple(map(from_plain, items, plain))
    return msgspec.convert(plain, _AS_STRINGS[spec.kind]) if spec.kind in _AS_STRINGS else plain
