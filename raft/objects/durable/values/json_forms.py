"""Values as JSON, for HTTP and the command line.

Bytes are in base64, and "inf", "-inf" and "nan" stand for those floats. A key that is not a string
is its own JSON text. Fields have their present names.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from raft.codec.encoding import encode_json
from raft.objects.durable.values.check import compare, dumped, encoded
from raft.objects.durable.values.converters import Converter, Dump, Dumping, Loading, pack
from raft.objects.durable.values.generated_writer import writer_for

_NOT_FINITE: Final = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""The start of such a float in MessagePack. A match within another value only costs time."""


class JsonInput(Loading):
    """Reads the JSON of one request. It keeps the text of each number, which a Decimal needs."""

    __slots__ = ("_decode", "_numbers")

    def __init__(self) -> None:
        super().__init__(checks_limits=True, is_input=True, is_json=True)
        self._numbers: dict[int, tuple[float, str]] = {}
        self._decode = msgspec.json.Decoder(float_hook=partial(_noted, self._numbers)).decode

    def decode_json(self, text: str | bytes) -> Any:
        """See `Loading`."""
        return self._decode(text)

    def text_of(self, number: float) -> str | None:
        """See `Loading`."""
        return self._numbers.get(id(number), (number, None))[1]

    def value(self, converter: Converter, given: Any) -> Any:
        """Validate and return JSON that this object has decoded, or raise `ValueTypeError`."""
        encoded(converter, value := converter.load(given, self))
        return value


def _noted(numbers: dict[int, tuple[float, str]], text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError("a number is out of range; give it as a string")
    # The entry keeps the float alive, so that no other one gets its id.
    numbers[id(number)] = number, text
    return number


def to_json(converter: Converter, value: Any, is_exact: bool = False) -> Any:
    """Return a value as one that any JSON encoder accepts, or raise `ValueTypeError`.

    With `is_exact` it must come back equal, which bytes without an annotation would not.
    """
    return spelled_out(_dumped(converter, converter.dump, is_exact, value))


def json_encoder(converter: Converter, is_exact: bool = False) -> Callable[[Any], bytes]:
    """Return a function that gives the text of `to_json`, and is faster for many records."""
    write = writer_for(converter, is_json=True)

    def encode(value: Any) -> bytes:
        plain = _dumped(converter, write, is_exact, value)
        try:
            # msgspec writes null for a float that is not finite, and refuses most other keys.
            text = encode_json(plain)
            if b"null" not in text or not _NOT_FINITE.search(pack(plain)):
                return text
        except (TypeError, OverflowError):
            pass
        return encode_json(spelled_out(plain))

    return encode


def _dumped(converter: Converter, dump: Dump, is_exact: bool, value: Any) -> Any:
    how = Dumping()
    how.is_json, how.has_marks = True, False
    plain = dumped(converter, value, how, None, dump)
    if is_exact and how.has_any:
        compare(value, converter.load(spelled_out(plain), Loading(is_json=True)))
    return plain


def spelled_out(plain: Any) -> Any:
    """Return a plain value with strings in place of all that JSON lacks."""
    if isinstance(plain, dict):
        return {_key(key): spelled_out(each) for key, each in plain.items()}
    if isinstance(plain, list | tuple):
        return [spelled_out(each) for each in plain]
    if isinstance(plain, float) and not math.isfinite(plain):
        return str(plain)
    return msgspec.to_builtins(plain)


def _key(plain: Any) -> str:
    found = spelled_out(plain)
    return found if type(found) is str else msgspec.json.encode(found).decode()
