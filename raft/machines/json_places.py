"""Requests of coordination in JSON, which has no bytes, and so gives a place in base64.

They are converted before they are sent or appended, so the machine and the log see only bytes.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable
from typing import Final

from msgspec.msgpack import encode

from raft.codec.scanning import Cursor

_POSITIONS: Final = {
    **{encode(verb): 3 for verb in ("acquire", "release", "tell", "take", "leave", "held")},
    **{encode(verb): 2 for verb in ("place", "given")},
}
"""The index of the place in each command, query or condition that has one, by its encoded verb."""

_COMMIT: Final = encode("commit")
_BASE64_PLACE: Final = re.compile(rb"\xac([A-Za-z0-9+/]{11}=)")
MOST_CONDITIONS: Final = 1000
"""A longer list is left as it is, so that a request cannot make the node step through millions."""


def with_places(request: bytes) -> bytes:
    """Return an encoded request with bytes for each place in base64. No value is decoded."""
    if request.startswith(_COMMIT, 1):
        return _changed(request, 1, _conditions)
    return _with_place(request)


def _conditions(encoded: bytes) -> bytes:
    cursor = Cursor(encoded)
    count, is_dict = cursor.enter() or (0, False)
    if is_dict or not 0 < count <= MOST_CONDITIONS:
        return encoded
    head = encoded[: -len(cursor.rest)]
    return head + b"".join(_with_place(bytes(cursor.value())) for _ in range(count))


def _with_place(words: bytes) -> bytes:
    # Each of these lists is short enough for a header of one byte.
    index = next((at for verb, at in _POSITIONS.items() if words.startswith(verb, 1)), None)
    return words if index is None else _changed(words, index, _decoded)


def _decoded(word: bytes) -> bytes:
    found = _BASE64_PLACE.fullmatch(word)
    return encode(b64decode(found[1])) if found else word


def _changed(words: bytes, index: int, change: Callable[[bytes], bytes]) -> bytes:
    """Apply `change` to an element of an encoded list, if `words` is a list that has it."""
    cursor = Cursor(words)
    count, is_dict = cursor.enter() or (0, False)
    if is_dict or count <= index:
        return words
    for _ in range(index):
        cursor.value()
    return words[: -len(cursor.rest)] + change(bytes(cursor.value())) + cursor.rest
