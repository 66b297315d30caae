"""Operations on encoded values, which validate, compare and append without decoding them whole.

A stored value is *normal*: its bytes are those that the encoder produces for the decoded value. Its
size is therefore the same on every node, whichever client wrote it and whichever release took the
snapshot.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec
from msgspec import Raw

from raft.codec import PLAIN
from raft.codec.scanning import RUN_BYTES, Cursor, Steps, header

NONE: Final = b"\xc0"

COPIED_BYTES: Final = 1024
"""A list below this size is copied on append. A larger one becomes a `LongList`."""

_MAY_BE_NAN: Final = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")

_encode: Final = PLAIN.encode_result
_decode: Final[Callable[[Any], Any]] = PLAIN.decode_trusted
_pairs_of: Final[Callable[[bytes], dict[Any, Raw]]] = msgspec.msgpack.Decoder(dict[Any, Raw]).decode
_items_of: Final[Callable[[bytes], list[Raw]]] = msgspec.msgpack.Decoder(list[Raw]).decode


class LongList(msgspec.Struct, frozen=True, gc=False):
    """A list whose `count` items are the first `size_bytes` of a buffer.

    Appending creates a new `LongList` on the same buffer, so neither `append` nor a snapshot copies
    the list.
    """

    buffer: bytearray
    size_bytes: int
    count: int

    def __len__(self) -> int:
        return len(header(self.count)) + self.size_bytes

    def __bytes__(self) -> bytes:
        with memoryview(self.buffer) as view:
            return header(self.count) + view[: self.size_bytes]


Stored = bytes | LongList
"""A normal value: `bytes()` gives its encoding, and `len()` the size of that."""


def appended(stored: Stored, item: bytes) -> tuple[Stored, int] | None:
    """Append the encoded `item` to the encoded list `stored`; return the new list and its count.

    Returns None if `stored` is not a list.

    `stored` itself keeps its value. Any list returned by an earlier append to the same `stored` is
    overwritten, and must no longer be in use.
    """
    if isinstance(stored, LongList):
        buffer, count = stored.buffer, stored.count + 1
        buffer[stored.size_bytes :] = item
        return LongList(buffer, len(buffer), count), count
    cursor = Cursor(stored)
    entered = cursor.enter()
    if entered is None or entered[1]:
        return None
    count = entered[0] + 1
    if len(stored) < COPIED_BYTES:
        return header(count) + cursor.rest + item, count
    return appended(LongList(bytearray(cursor.rest), len(cursor.rest), count - 1), item)


def normalizing(payload: bytes | memoryview) -> Steps[bytes]:
    """Return a value's MessagePack as if it had been decoded and encoded again, in steps.

    It raises the errors that decoding the value would.
    """
    cursor = Cursor(payload)
    normal = yield from _normalizing(cursor)
    cursor.check_end()
    yield
    return normal


def _normalizing(cursor: Cursor) -> Steps[bytes]:
    if (entered := cursor.enter()) is None:
        return _encode(_decode(cursor.value()))
    left, is_dict = entered
    if is_dict:
        return _encode((yield from _reading_pairs(cursor, left, _normalizing)))
    parts: list[bytes | memoryview] = [header(left)]
    while left:
        count, run = cursor.run(left, False)
        if count:
            parts.append(_encode(_decode(run))[len(header(count)) :])
        else:
            parts.append((yield from _normalizing(cursor)))
        left -= count or 1
        yield
    return b"".join(parts)


def _reading_pairs(
    cursor: Cursor, left: int, reading: Callable[[Cursor], Steps[Any]]
) -> Steps[dict[Any, Raw]]:
    """Read the pairs of a dict. If a key occurs twice, its last value wins."""
    pairs: dict[Any, Raw] = {}
    while left:
        count, run = cursor.run(left, True)
        if count:
            pairs.update(_pairs_of(_encode(_decode(run))))
        else:
            (key,) = _decode(cursor.key())
            pairs[key] = Raw((yield from reading(cursor)))
        left -= count or 1
        yield
    return pairs


def _passing(cursor: Cursor) -> Steps[memoryview]:
    yield
    return cursor.value()


def comparing(stored: Stored, other: bytes) -> Steps[bool]:
    """Return whether two normalized MessagePack values would be equal in Python, in steps."""
    # Equal values differ in encoded size by at most a factor of 9, as 1 and 1.0 do.
    if len(stored) > 9 * len(other) or len(other) > 9 * len(stored):
        return False
    one = bytes(stored)
    if one == other and not _MAY_BE_NAN.search(one):
        return True
    yield
    if max(len(one), len(other)) <= RUN_BYTES:
        return bool(_decode(one) == _decode(other))
    ours, theirs = Cursor(one), Cursor(other)
    entered = ours.enter()
    if entered != theirs.enter():
        return False
    if entered is None:
        # One of them is a long string or long bytes, which have only one normal encoding.
        return one == other
    count, is_dict = entered
    if is_dict:
        return (yield from _comparing_pairs(ours, theirs, count))
    for pair in zip(_items(ours, count), _items(theirs, count), strict=True):
        yield
        if not (yield from comparing(*pair)):
            return False
    return True


def _items(cursor: Cursor, left: int) -> Iterator[bytes]:
    while left:
        count, run = cursor.run(left, False)
        yield from map(bytes, _items_of(run) if count else [cursor.value()])
        left -= count or 1


def _comparing_pairs(ours: Cursor, theirs: Cursor, count: int) -> Steps[bool]:
    mine = yield from _reading_pairs(ours, count, _passing)
    others = yield from _reading_pairs(theirs, count, _passing)
    while mine:
        key, value = mine.popitem()
        yield
        if key not in others or not (yield from comparing(bytes(value), bytes(others.pop(key)))):
            return False
    return True
