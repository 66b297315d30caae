"""Values as JSON, for HTTP and the command line.

Bytes are in base64, and "inf", "-inf" and "nan" stand for those floats. A key that is no string is
its own JSON text. Fields have their present names.
"""

from __future__ import annotations

import math
from functools import partial
from typing import Any

import msgspec

from raft.objects.durable.values.check import compare, dumped, encoded
from raft.objects.durable.values.nodes import Dumping, Loading, Node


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

    def value(self, node: Node, given: Any) -> Any:
        """Return the validated value of JSON that this object has decoded, or raise `Misfit`."""
        encoded(node, value := node.load(given, self))
        return value


def _noted(numbers: dict[int, tuple[float, str]], text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError("a number is out of range; give it as a string")
    # The entry keeps the float alive, so that no other one gets its id.
    numbers[id(number)] = number, text
    return number


def to_json(node: Node, value: Any, is_exact: bool = False) -> Any:
    """Return a value as one that any JSON encoder accepts, or raise `Misfit`.

    With `is_exact` it must come back equal, which bytes without an annotation would not.
    """
    (how := Dumping()).is_json = True
    how.has_marks = False
    found = spelled_out(dumped(node, value, how))
    if is_exact and how.has_any:
        compare(value, node.load(found, Loading(is_json=True)))
    return found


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
