"""Encoding with msgspec that survives a lack of memory, and that can stop at a size limit.

If the `encode` of msgspec cannot enlarge its buffer, the process ends with SIGSEGV. `encode_into`
raises MemoryError instead. So `encode` is only for values that are known to be small.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any, Final, cast

import msgspec

from raft.errors import CommandError

EncodeInto = Callable[[Any, bytearray], None]

LARGEST_ANSWER_BYTES: Final = 63 << 20
"""The most that a node sends in answer to a client's request."""

ANSWER_IS_LIMITED: Final = ContextVar("raft answer is limited", default=True)
"""Whether that limit holds for the running query. An embedded or HTTP caller has no limit."""

FIRST_BUFFER_BYTES: Final = 2 << 10
_SMALL: Final = frozenset({int, float, bool, type(None)})
_BUFFERS: Final = frozenset({bytearray, memoryview, msgspec.msgpack.Ext})
_SECOND_BUFFER_BYTES: Final = 64 << 10
encode_msgpack_into: Final = msgspec.msgpack.Encoder().encode_into
# A copy is quicker than a call of `bytearray`, and `b"" + buffer` is quicker than one of `bytes`.
small_buffer: Final = bytearray(256).copy
_first_buffer: Final = bytearray(FIRST_BUFFER_BYTES).copy


class EncodedAnswer:
    """The answer to a query, which the state machine has encoded already."""

    __slots__ = ("content",)
    content: bytes


class HookedEncoder:
    """An `EncodeInto` with an application's hook, which may use its argument up, as `list` does."""

    __slots__ = ("_encode_into", "_hook")

    def __init__(self, hook: Callable[[Any], Any]) -> None:
        self._hook = hook
        self._encode_into = msgspec.msgpack.Encoder(enc_hook=hook).encode_into

    def __call__(self, value: Any, buffer: bytearray) -> None:
        """Encode a value that is encoded only this once."""
        self._encode_into(value, buffer)

    def repeatable(self, most_bytes: int) -> EncodeInto:
        """Return a function that may begin one value again, until its buffer has `most_bytes`."""
        # Each object is kept with its result, so that no other one gets its `id`.
        converted: dict[int, tuple[object, Any]] = {}
        hook, may_repeat = self._hook, True

        def convert(each: object) -> Any:
            if (pair := converted.get(id(each))) is not None:
                return pair[1]
            result = hook(each)
            if may_repeat:
                converted[id(each)] = each, _copied(result)
            return result

        encoder = msgspec.msgpack.Encoder(enc_hook=convert)

        def encode_into(value: Any, buffer: bytearray) -> None:
            nonlocal may_repeat
            may_repeat = len(buffer) < most_bytes
            encoder.encode_into(value, buffer)

        return encode_into


def _copied(result: Any) -> Any:
    """Copy a hook's result and the buffers directly in it, which its next call may fill again."""
    kind = type(result)
    if kind is dict:
        return {at: _frozen(it) if type(it) in _BUFFERS else it for at, it in result.items()}
    if kind is list or kind is tuple:
        return [_frozen(it) if type(it) in _BUFFERS else it for it in result]
    return _frozen(result) if kind in _BUFFERS else result


def _frozen(buffer: Any) -> Any:
    if type(buffer) is msgspec.msgpack.Ext:
        return msgspec.msgpack.Ext(buffer.code, bytes(buffer.data))
    return bytes(buffer)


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
    if type(encode_into) is HookedEncoder:
        encode_into = encode_into.repeatable(most_bytes)
    # A buffer cannot grow while there is a view of it.
    _view = memoryview(buffer := _first_buffer())
    try:
        encode_into(value, buffer)
    except BufferError:
        return _encode_large(encode_into, value, most_bytes)
    return b"" + buffer


def _encode_large(encode_into: EncodeInto, value: object, most_bytes: int) -> bytes | None:
    """Do the same for a value that has not fitted into the first buffer."""
    size = FIRST_BUFFER_BYTES
    while size < most_bytes:
        wanted = _SECOND_BUFFER_BYTES if size < _SECOND_BUFFER_BYTES else most_bytes
        if _bytearray_function() is None:
            # All of such a buffer is filled with zeros, so it must not be far too large.
            wanted = min(wanted, 8 * size)
        try:
            buffer = _reserved(min(wanted, most_bytes))
        except MemoryError:
            # The value may need far less than the limit.
            buffer = _reserved(min(2 * size, most_bytes))
        size = len(buffer)
        try:
            with memoryview(buffer):
                encode_into(value, buffer)
        except BufferError:
            del buffer
        else:
            # A change of the length frees the unused memory, which the copy may need.
            buffer.append(buffer.pop())
            return b"" + buffer
    return None


def _reserved(size: int) -> bytearray:
    """Return a buffer whose memory, unlike that of `bytearray(size)`, is not touched until used."""
    function = _bytearray_function()
    return bytearray(size) if function is None else function(None, size)


@cache
def _bytearray_function() -> Callable[[None, int], bytearray] | None:
    """Return CPython's own function, or None if this build lacks `ctypes` or hides its symbols."""
    try:
        # Most callers never need it, and would start more slowly.
        import ctypes

        prototype = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_char_p, ctypes.c_ssize_t)
        return prototype(("PyByteArray_FromStringAndSize", ctypes.pythonapi))
    except (ImportError, AttributeError, OSError):
        return None


def encode_answer(value: object, encode_into: EncodeInto = encode_msgpack_into) -> bytes:
    """Return the encoded answer to a query, or raise `AnswerTooLarge`."""
    is_hooked = type(encode_into) is HookedEncoder
    if type(value) in _SMALL or (is_hooked and not ANSWER_IS_LIMITED.get()):
        encode_into(value, buffer := small_buffer())
        return b"" + buffer
    if is_hooked:
        encode_into = cast("HookedEncoder", encode_into).repeatable(LARGEST_ANSWER_BYTES)
    # This is the beginning of `encode_within`, without the cost of its call.
    view = memoryview(buffer := _first_buffer())
    try:
        encode_into(value, buffer)
        return b"" + buffer
    except BufferError:
        del view
    if not ANSWER_IS_LIMITED.get():
        encode_into(value, buffer)
        return b"" + buffer
    if (content := _encode_large(encode_into, value, LARGEST_ANSWER_BYTES)) is None:
        raise AnswerTooLarge
    return content
