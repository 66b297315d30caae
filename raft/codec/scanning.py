"""Fast scanning of MessagePack without decoding it.

msgspec can neither measure the depth of a value nor find where one ends. The C parser of the
msgpack package does both at about 4 ns per value, where a Python loop takes 400 ns. msgpack is
never used for decoding.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import cache
from typing import Any, Final, TypeVar

from msgpack import StackError, Unpacker, UnpackException

T = TypeVar("T")
Steps = Generator[None, None, T]
"""A generator that yields every few milliseconds of work, and finally returns its result."""

RUN_BYTES: Final = 16 << 10
"""The maximum size of a run of values. Decoding this much takes a few milliseconds at most."""

CONTAINERS: Final = bytes([*range(0x80, 0xA0), *range(0xDC, 0xE0)])
"""Every byte that can begin a list or a dict."""

_STACK_LEVELS: Final = 1024
"""The depth limit of msgpack's compiled parser, which is the same on every host and call depth."""


def finish(steps: Steps[T]) -> T:
    """Run the generator `steps` to its end, and return its result."""
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        result: T = stop.value
        return result


def header(count: int, is_dict: bool = False) -> bytes:
    """Return the shortest header of a list of `count` values, or of a dict of as many pairs."""
    if count < 16:
        return bytes(((0x80 if is_dict else 0x90) | count,))
    if count < 1 << 16:
        return (b"\xde" if is_dict else b"\xdc") + count.to_bytes(2, "big")
    return (b"\xdf" if is_dict else b"\xdd") + count.to_bytes(4, "big")


def _fed(prefix: bytes, content: bytes | memoryview) -> Any:
    unpacker = Unpacker(max_buffer_size=len(prefix) + len(content) + 1)
    unpacker.feed(prefix)
    unpacker.feed(content)
    return unpacker


@cache
def is_compiled() -> bool:
    """Return whether msgpack has its compiled parser, with the depth limit `overflows` needs."""
    return overflows(b"\x91\x80", 1) and not overflows(b"\x91\x80", 2)


def overflows(content: bytes, levels: int) -> bool:
    """Return whether lists and dicts nest deeper than `levels`, which is capped at 1,024.

    Truncated or malformed bytes are left for the decoder to reject.
    """
    try:
        # Wrap the value in enough lists to leave exactly `levels` of the parser's stack free.
        _fed(b"\x91" * (_STACK_LEVELS - levels), content).skip()
    except UnpackException as error:
        return isinstance(error, StackError)
    return False


def _size(prefix: bytes, content: memoryview) -> int:
    """Return how many bytes of `content` complete the value that `prefix` begins, or else 0."""
    unpacker = _fed(prefix, content)
    try:
        unpacker.skip()
    except UnpackException:
        return 0
    return int(unpacker.tell()) - len(prefix)


class Cursor:
    """Reads encoded values sequentially. Malformed bytes are passed on for the decoder to reject.

    Attributes:
        rest: the bytes that are not read yet.
    """

    __slots__ = ("_guess", "rest")

    def __init__(self, content: Any) -> None:
        self.rest = memoryview(content)
        self._guess = 64

    def enter(self) -> tuple[int, bool] | None:
        """Read the header of a list or dict, and return its length and whether it is a dict.

        If the next value is neither, it returns None and consumes nothing.
        """
        if not self.rest or (first := self.rest[0]) not in CONTAINERS:
            return None
        if first < 0xA0:
            self._take(1)
            return first & 15, first < 0x90
        size = 5 if first & 1 else 3
        if len(self.rest) < size:
            return None
        return int.from_bytes(self._take(size)[1:], "big"), first >= 0xDE

    def run(self, most: int, is_dict: bool) -> tuple[int, bytes]:
        """Read up to `most` values or pairs; return their count and an encoded list or dict.

        The count is 0 if the next value or pair is larger than `RUN_BYTES`, or is malformed.
        """
        count = min(most, self._guess)
        while count:
            head = header(count, is_dict)
            if size := _size(head, self.rest[:RUN_BYTES]):
                self._guess = 2 * count if 2 * size <= RUN_BYTES else count
                return count, head + self._take(size)
            count //= 2
        self._guess = 1
        return 0, b""

    def value(self) -> memoryview:
        """Read one value of any size. If it is malformed, return all remaining bytes."""
        window = RUN_BYTES
        while not (size := _size(b"", self.rest[:window])) and window < len(self.rest):
            window *= 16
        return self._take(size or len(self.rest))

    def key(self) -> bytes:
        """Read a key of any size, and return the encoded dict `{key: None}`."""
        return b"\x81" + self.value() + b"\xc0"

    def check_end(self) -> None:
        """Raise ValueError if any bytes remain unread."""
        if self.rest:
            raise ValueError("MessagePack data is malformed: trailing characters")

    def _take(self, size: int) -> memoryview:
        taken, self.rest = self.rest[:size], self.rest[size:]
        return taken
