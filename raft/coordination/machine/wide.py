"""Stepwise decoding of wide commands, which have many values. Application values stay encoded.

A long list or dict is decoded only where it is part of the command's own structure. Elsewhere it
remains a `Raw`, which is stored as it is, or refused like any other argument of the wrong type.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec import Raw

from raft.codec import FEW_VALUES, PLAIN, outline
from raft.codec.scanning import Cursor, Steps

MOST_OPERATIONS: Final = 1024
"""A longer list of conditions or operations is decoded at once."""

_DECODED: Final = frozenset(
    {("renew", 1), ("limits", 1), ("tick", 2), ("set", 3), ("put", 3), ("acquire", 6)}
)
"""The verbs and positions of options, and of other lists and dicts that the machine reads."""


def opening(encoded: bytes | Raw | memoryview) -> Steps[Any]:
    """Decode a command, a transaction's operation or a condition, in steps.

    `encoded` is normalized MessagePack. The application's large lists and dicts in it stay encoded,
    as `Raw` objects.
    """
    count, is_dict = Cursor(encoded).enter() or (0, True)
    if not is_dict and count > FEW_VALUES:
        return PLAIN.decode_long(bytes(encoded))
    words: Any = outline(encoded)
    if is_dict or not words or type(verb := words[0]) is not str:
        return words
    for at, word in enumerate(words):
        if type(word) is Raw:
            yield
            if verb == "commit":
                words[at] = yield from _opening_each(word)
            elif verb in ("schedule", "cron"):
                words[at] = yield from opening(word)
            elif (verb, at) in _DECODED:
                words[at] = PLAIN.decode_long(bytes(word))
    return words


def _opening_each(encoded: Raw) -> Steps[Any]:
    cursor = Cursor(encoded)
    count, is_dict = cursor.enter() or (0, True)
    if is_dict:
        return encoded
    if count > MOST_OPERATIONS:
        return PLAIN.decode_long(bytes(encoded))
    found = []
    for _ in range(count):
        found.append((yield from opening(cursor.value())))
        yield
    return found
