"""Encoding with msgspec that survives a lack of memory, and that can stop at a size limit.

If the `encode` of msgspec cannot enlarge its buffer, the process ends with SIGSEGV. `encode_into`
raises MemoryError instead. So `encode` is only for values that are known to be small.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

import msgspec

from raft.errors import CommandError

EncodeInto = Callable[[Any, bytearray], None]

LARGEST_ANSWER_BYTES: Final = 63 << 20
"""The most that a node sends in answer to a client's request."""

ANSWER_IS_LIMITED: Final = ContextVar("raft answer is limited", default=True)
"""Whether that limit holds for the running query. An embedded or HTTP caller has no limit."""

FIRST_BUFFER_BYTES: Final = 2 << 10
_SMALL: Final = frozenset({int, float, bool, type(None)})
_LARGE_BUFFER_BYTES: Final = 1 << 20
encode_msgpack_into: Final = msgspec.msgpack.Encoder().encode_into
# A copy is quicker than a call of `bytearray`, and `b"" + buffer` is quicker than one of `bytes`.
small_buffer: Final = bytearray(256).copy
_first_buffer: Final = bytearray(FIRST_BUFFER_BYTES).copy


class AnswerTooLarge(Exception):
    """The answer to a query has more than `LARGEST_ANSWER_BYTES`."""


def too_large() -> CommandError:
    """Return what a caller gets for `AnswerTooLarge`."""
    text = f"the answer has more than {LARGEST_ANSWER_BYTES} bytes; ask for less"
    return CommandError("too-large", text)


@contextmanager
def limiting_answers(is_limited: bool) -> Iterator[None]:
    """Set `ANSWER_IS_LIMITED` within the block."""
    token = ANSWER_IS_LIMITED.set(is_limited)
    try:
        yield
    finally:
        ANSWER_IS_LIMITED.reset(token)


def safe_encoder(encoder: msgspec.msgpack.Encoder | msgspec.json.Encoder) -> Callable[[Any], bytes]:
    """Return an equivalent of `encoder.encode` that raises MemoryError if memory runs out."""
    encode_into = encoder.encode_into

    def encode(value: Any) -> bytes:
        buffer = small_buffer()
        encode_into(value, buffer)
        return b"" + buffer

    return encode


encode_msgpack: Final = safe_encoder(msgspec.msgpack.Encoder())
encode_json: Final = safe_encoder(msgspec.json.Encoder())


def encode_within(encode_into: EncodeInto, value: object, most_bytes: int) -> bytes | None:
    """Return the encoded value, or None as soon as it has more than `most_bytes`.

    A value of up to `FIRST_BUFFER_BYTES` is always returned.
    """
    buffer = _first_buffer()
    size = FIRST_BUFFER_BYTES
    while True:
        # A buffer cannot grow while there is a view of it.
        view = memoryview(buffer)
        try:
            encode_into(value, buffer)
        except BufferError:
            if size >= most_bytes:
                return None
        else:
            return b"" + buffer
        del view, buffer
        size = min(size * (8 if size < _LARGE_BUFFER_BYTES else 3), most_bytes)
        buffer = bytearray(size)


def encode_answer(value: object, encode_into: EncodeInto = encode_msgpack_into) -> bytes:
    """Return the encoded answer to a query, or raise `AnswerTooLarge`."""
    if type(value) in _SMALL or not ANSWER_IS_LIMITED.get():
        buffer = small_buffer()
        encode_into(value, buffer)
        return b"" + buffer
    if (content := encode_within(encode_into, value, LARGEST_ANSWER_BYTES)) is None:
        raise AnswerTooLarge
    return content
