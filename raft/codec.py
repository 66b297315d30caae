"""Plain values to bytes and back: MessagePack, behind this one module.

Commands, queries and results are plain values (None, bool, int within 64 bits, float,
str, bytes, list, dict with any of these). A tuple is accepted and arrives as a list, as
a list inside a dict's key arrives as a tuple. MessagePack's own timestamp is the one
extension that is read, as a `datetime`; all others are refused. Decoding makes values
only: no byte can name a class or run code.

An application that wants its own types registers them once, in its own `Codec`; no other part of
the library looks inside.

Limits are checked where bytes enter the system (`Codec.check`, `decode`, `encode`),
before anything is decoded. Bytes in the log have passed this check, and are decoded without
another one. Otherwise deep nesting could exhaust the stack on one server and not
on another; one check before the log protects all of them.

A payload of a few megabytes can hold millions of lists. One call of msgspec would hold the GIL for
a second with it, so that no keepalive could leave. Such a payload is *wide*, and is decoded a run
of values at a time.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, cast

import msgspec

from raft import scanning
from raft.canonical import canonical_encoder
from raft.errors import BadCommand, CommandTooLarge
from raft.interfaces import Value
from raft.scanning import CONTAINERS, Cursor, header

COMMAND_LIMIT_BYTES: Final = 4 * 1024 * 1024
"""The longest encoded command or query, unless configured otherwise."""

LARGEST_COMMAND_BYTES: Final = 64 << 20
"""The highest limit that can be configured."""

DEPTH_LIMIT: Final = 32
"""The deepest nesting of lists and dicts, unless configured otherwise."""

RESULT_DEPTH_LIMIT: Final = 200
"""The deepest nesting of a result, on every server.

Python's own limit differs between its versions, and depends on the depth of the call.
"""

ENCODE_ERRORS: Final = (
    TypeError,
    ValueError,
    OverflowError,
    RecursionError,
    NotImplementedError,
)
"""The errors of encoding a value that cannot be encoded."""

DECODE_ERRORS: Final = (msgspec.MsgspecError, TypeError, ValueError, NotImplementedError)
"""The errors of decoding bytes that are no plain value, except RecursionError."""

UNREADABLE: Final = (*DECODE_ERRORS, OverflowError, RecursionError)
"""All errors of msgspec for bytes of another type.

Besides its own errors it lets these through: text that is not UTF-8 (ValueError), keys that cannot
be keys (TypeError), timestamps out of range, and too much nesting, also in a part of a later
release that it only passes over.
"""

EncodeHook = Callable[[Any], Any]
DecodeHook = Callable[[type, Any], Any]

LONG_BYTES: Final = 16 << 10
FEW_VALUES: Final = 16
"""In a longer command, this number of values is walked over before its bytes are counted."""

WIDE_BYTES: Final = 32 << 10
"""A longer payload is wide if it has more than `FEW_VALUES`."""

OUTLINED_BYTES: Final = 256
"""`outline` leaves a list or dict encoded if it has more bytes than this."""

_FIRST_BUFFER_BYTES: Final = 2 << 10


class Codec:
    """Translates commands, queries and results; one for a whole cluster and its clients.

    Without arguments it carries plain values. `command_type` and `result_type` are types
    that msgspec understands (a Struct, a tagged union of them, a dataclass, ...): commands
    and queries, or results, are then checked against them and arrive as them.
    `encode_hook(value)` turns a value that MessagePack does not know into one that it
    does, `decode_hook(type, value)` back into `type`, as msgspec's `enc_hook` and
    `dec_hook` do; both raise NotImplementedError for values that they do not know. All servers
    must use the same types: bytes in the log outlive releases, so only ever add
    optional fields.

    Attributes:
        limit_bytes: the longest encoded command or query.
        depth_limit: the deepest nesting of lists and dicts in a command or query.
        decode_trusted: `decode` without checks, for bytes from the log; raises one of
            `DECODE_ERRORS`.
        encode_result: encodes a result without a limit; raises one of `ENCODE_ERRORS`.
        encode_canonical: the same bytes for equal results, in any order of a dict or set.
    """

    __slots__ = (
        *("_decode_result", "decode_trusted", "depth_limit", "encode_canonical", "encode_result"),
        *("_encode_into", "has_result_type", "keeps_nothing", "limit_bytes"),
    )

    def __init__(
        self,
        command_type: object = None,
        result_type: object = None,
        *,
        encode_hook: EncodeHook | None = None,
        decode_hook: DecodeHook | None = None,
        limit_bytes: int = COMMAND_LIMIT_BYTES,
        depth_limit: int = DEPTH_LIMIT,
    ) -> None:
        """Take the application's types and hooks, if any, and the limits."""
        self.limit_bytes = limit_bytes
        self.depth_limit = depth_limit
        self.has_result_type = result_type is not None
        self.keeps_nothing = command_type is None
        """Whether decoded values never refer to the bytes they came from, as `msgspec.Raw` does."""
        encoder = msgspec.msgpack.Encoder(enc_hook=encode_hook)
        self.encode_result: Callable[[object], bytes] = encoder.encode
        self._encode_into = encoder.encode_into
        self.encode_canonical = canonical_encoder(encode_hook)
        self.decode_trusted: Callable[[bytes | memoryview], Value] = _decoder(
            command_type, decode_hook
        )
        self._decode_result = _decoder(result_type, decode_hook)

    def encode(self, value: object) -> bytes:
        """Return the bytes of a command or query.

        A plain value that is far too large is not encoded to its end, and the error then has a
        lower bound of its size.

        Raises:
            BadCommand: it is no plain value, or too deeply nested.
            CommandTooLarge: its bytes exceed `limit_bytes`.
        """
        size, encode, may_nest = 0, self.encode_result, self.depth_limit < 1
        # By hand for nearly every command: a list of a few texts and numbers.
        for each in value if type(value) is list and len(value) <= FEW_VALUES else (value,):
            kind = type(each)
            if kind is str or kind is bytes:
                size += len(each)  # type: ignore[arg-type]
            elif kind not in _ATOMS:
                may_nest = True
                if kind in _HOLDERS:
                    encode = self._encode_bounded
        if size > self.limit_bytes:
            raise CommandTooLarge(size, self.limit_bytes)
        try:
            payload = encode(value)
        except ENCODE_ERRORS as error:
            raise BadCommand(_reason("cannot be encoded", error)) from error
        if may_nest or len(payload) > self.limit_bytes:
            self.check(payload)
        return payload

    def _encode_bounded(self, value: object) -> bytes:
        """Encode into twice the limit at most: a value may hold one large thing many times."""
        size, most = _FIRST_BUFFER_BYTES, 2 * self.limit_bytes
        while (payload := self._encode_within(value, size)) is None:
            if size < most:
                size = min(8 * size, most)
            elif self._encode_within(None, _FIRST_BUFFER_BYTES) is None:
                # This release of msgspec cannot write into a buffer of a fixed size at all.
                return self.encode_result(value)
            else:
                raise CommandTooLarge(size, self.limit_bytes)
        return payload

    def _encode_within(self, value: object, size: int) -> bytes | None:
        buffer = bytearray(size)
        try:
            # A buffer cannot grow while there is a view of it.
            with memoryview(buffer):
                self._encode_into(value, buffer)
        except BufferError:
            return None
        return bytes(buffer)

    def check(self, payload: bytes) -> None:
        """Refuse a command or query that is too large or too deeply nested to be decoded.

        The gateway for bytes from outside, before they are appended. Does not decode.

        Raises:
            BadCommand: lists and dicts nest deeper than `depth_limit`.
            CommandTooLarge: there are more than `limit_bytes`.
        """
        size = len(payload)
        # A value nests no deeper than it has bytes.
        if size <= self.depth_limit:
            return
        if size > self.limit_bytes:
            raise CommandTooLarge(size, self.limit_bytes)
        if nests_deeper(payload, self.depth_limit):
            raise BadCommand(f"lists and dicts nest deeper than {self.depth_limit}")

    def decode(self, payload: bytes, *, may_outline: bool = False) -> Value:
        """Return the command or query in `payload`, all limits checked first.

        With `may_outline`, a wide plain one comes as its `outline`.

        Raises:
            BadCommand: the bytes are no whole value of the right type.
            CommandTooLarge: there are more than `limit_bytes`.
        """
        self.check(payload)
        try:
            if len(payload) <= WIDE_BYTES:
                return self.decode_trusted(payload)
            if may_outline and self.keeps_nothing and is_wide(payload):
                return cast("Value", outline(payload))
            return self.decode_long(payload)
        except (*DECODE_ERRORS, RecursionError) as error:
            raise BadCommand(_reason("cannot be decoded", error)) from error

    def decode_long(self, payload: bytes | memoryview) -> Value:
        """Do as `decode_trusted` does; other threads can run while plain values are decoded."""
        if self.keeps_nothing and is_wide(payload):
            return _decoded_in_runs(payload, self.decode_trusted)
        return self.decode_trusted(payload)

    def decode_result(self, payload: bytes) -> Value:
        """Return the result in `payload`; raise `BadCommand` if there is none."""
        try:
            if len(payload) > WIDE_BYTES and not self.has_result_type and is_wide(payload):
                return _decoded_in_runs(payload, self._decode_result)
            return self._decode_result(payload)
        except (*DECODE_ERRORS, RecursionError) as error:
            raise BadCommand(_reason("the result cannot be decoded", error)) from error


_ATOMS: Final = frozenset({int, float, bool, type(None)})
_HOLDERS: Final = frozenset({list, tuple, dict, bytearray})


def is_wide(payload: bytes | memoryview) -> bool:
    """Tell whether `payload` may have too many values to decode them in one call."""
    return (
        len(payload) > WIDE_BYTES
        and is_deeper(payload, FEW_VALUES, FEW_VALUES) is None
        and scanning.is_compiled()
    )


def outline(content: Any) -> Any:
    """Return a list of words in which long lists and dicts stay encoded, as `msgspec.Raw`.

    It ends after `FEW_VALUES` words. A value that is no list is returned as such a word would be.
    """
    cursor = Cursor(content)
    count, is_dict = cursor.enter() or (0, True)
    if is_dict:
        return _word(memoryview(content))
    return [_word(cursor.value()) for _ in range(min(count, FEW_VALUES))]


def _word(content: memoryview) -> Any:
    if len(content) > OUTLINED_BYTES and content[0] in CONTAINERS:
        return msgspec.Raw(content)
    return PLAIN.decode_trusted(content)


_decoded_runs: Final[ContextVar[list[Any] | None]] = ContextVar("raft decoded runs", default=None)


@contextmanager
def collector_paused() -> Iterator[None]:
    """Collect no garbage while a wide value lives, and then free it a run at a time.

    Its lists would start one full collection after the other, and each holds the GIL. They have no
    cycles, so reference counts free them. That holds the GIL too, unless the runs go one by one.
    """
    was_enabled, runs = gc.isenabled(), list[Any]()
    token = _decoded_runs.set(runs)
    gc.disable()
    try:
        yield
    finally:
        _decoded_runs.reset(token)
        while runs:
            runs.pop()
        if was_enabled:
            gc.enable()


def _decoded_in_runs(payload: bytes | memoryview, decode: Callable[[Any], Any]) -> Value:
    cursor = Cursor(payload)
    value: Value = _next_value(cursor, decode)
    cursor.check_end()
    return value


def _next_value(cursor: Cursor, decode: Callable[[Any], Any]) -> Any:
    if (entered := cursor.enter()) is None:
        return decode(cursor.value())
    left, is_dict = entered
    found = decode(header(0, is_dict))
    while left:
        count, run = cursor.run(left, is_dict)
        if count:
            values = decode(run)
            (found.update if is_dict else found.extend)(values)
            if (runs := _decoded_runs.get()) is not None:
                runs.append(values)
        elif is_dict:
            (key,) = decode(cursor.key())
            found[key] = _next_value(cursor, decode)
        else:
            found.append(_next_value(cursor, decode))
        left -= count or 1
    return found


def _decoder(kind: object, hook: DecodeHook | None) -> Callable[[bytes | memoryview], Value]:
    wanted: Any = Any if kind is None else kind
    decoder = msgspec.msgpack.Decoder(wanted, dec_hook=hook, ext_hook=refuse_extension)
    return cast("Callable[[bytes | memoryview], Value]", decoder.decode)


def refuse_extension(code: int, _: object) -> object:
    """Raise for an extension of MessagePack; the `ext_hook` of every decoder of plain values."""
    raise msgspec.ValidationError(f"extension type {code} is not a plain value")


def _reason(what: str, error: BaseException) -> str:
    if isinstance(error, RecursionError):
        return f"{what}: too deeply nested, or it contains itself"
    return f"{what}: {error}"


# The number of bytes after the first byte of a value that is neither a list nor a dict, if
# the first byte alone tells it: short strings, floats, integers, extensions of fixed size.
_FOLLOWING = [0] * 256
_FOLLOWING[0xA0:0xC0] = range(32)
_FOLLOWING[0xCA:0xD9] = [4, 8, 1, 2, 4, 8, 1, 2, 4, 8, 2, 3, 5, 9, 17]

# First byte -> (bytes of the length, bytes between the length and what it counts), for
# bytes, extensions and strings.
_LENGTHS = {
    0xC4: (1, 0),
    0xC5: (2, 0),
    0xC6: (4, 0),
    0xC7: (1, 1),
    0xC8: (2, 1),
    0xC9: (4, 1),
    0xD9: (1, 0),
    0xDA: (2, 0),
    0xDB: (4, 0),
}

# First byte -> (bytes of the count, values for each).
_COUNTED = {0xDC: (2, 1), 0xDD: (4, 1), 0xDE: (2, 2), 0xDF: (4, 2)}


def nests_deeper(payload: bytes, limit: int) -> bool:
    """Tell whether lists and dicts in `payload` nest deeper than `limit`, by the shortest way."""
    size = len(payload)
    # Lists and dicts begin with bytes that are no ASCII, and one of them takes a byte at least.
    if size <= limit or (size <= LONG_BYTES and payload[limit:].isascii()):
        return False
    # Nearly all of a long command is one text, which can be passed over unread.
    deeper = is_deeper(payload, limit, FEW_VALUES) if size > LONG_BYTES else None
    if deeper is None:
        # A value nests no deeper than it has bytes that can begin a list or a dict.
        if size <= LONG_BYTES and size - len(payload.translate(None, CONTAINERS)) <= limit:
            return False
        deeper = (scanning.overflows if scanning.is_compiled() else is_deeper)(payload, limit)
    return bool(deeper)


def is_deeper(payload: bytes | memoryview, limit: int, most_values: int = -1) -> bool | None:
    """Tell whether lists and dicts in `payload` nest deeper than `limit`.

    Walks over first bytes only, without recursion, and never past the end: bytes that are
    truncated or malformed are for the decoder to refuse. Returns None if `most_values` were
    not enough to tell; by default all are walked over.
    """
    position, size = 0, len(payload)
    # For each open list or dict, the number of values that it still lacks.
    missing: list[int] = []
    while position < size:
        if not most_values:
            return None
        most_values -= 1
        first = payload[position]
        position += 1
        count = -1
        if 0x80 <= first < 0xA0:
            count = (first & 15) * (2 if first < 0x90 else 1)
        elif first in _COUNTED:
            width, each = _COUNTED[first]
            count = int.from_bytes(payload[position : position + width], "big") * each
            position += width
        elif first in _LENGTHS:
            width, gap = _LENGTHS[first]
            length = int.from_bytes(payload[position : position + width], "big")
            position += width + gap + length
        else:
            position += _FOLLOWING[first]
        if count >= 0:
            if len(missing) == limit:
                return True
            missing.append(count)
        elif missing:
            missing[-1] -= 1
        while missing and missing[-1] <= 0:
            missing.pop()
            if missing:
                missing[-1] -= 1
        if not missing:
            return False
    return False


PLAIN: Final = Codec()
"""The codec of plain values with the default limits."""

ANY_SIZE: Final = Codec(limit_bytes=LARGEST_COMMAND_BYTES)
"""The codec of clients without one of their own: each node tells its limit."""


def codec_of(machine: object, given: Codec | None = None) -> Codec:
    """Return `given`, unless it is None or `PLAIN` and a machine or its class has a `codec`."""
    if given is not None and given is not PLAIN:
        return given
    declared = getattr(machine, "codec", None)
    return declared if isinstance(declared, Codec) else PLAIN
