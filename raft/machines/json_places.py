"""Requests of coordination in JSON, which has no bytes, and so gives a place in base64.

They are converted before they are sent or appended, so the machine and the log see only bytes.
"""

from __future__ import annotations

import re
from base64 import b64decode
from typing import Final

from msgspec.msgpack import encode

from raft.codec.scanning import Cursor

_POSITIONS: Final = {
    **{encode(verb): 3 for verb in ("acquire", "release", "tell", "take", "leave")},
    **{encode(verb): 2 for verb in ("place", "given")},
}
"""The index of the place in each command or query that has one, by its encoded verb."""

_BASE64_PLACE: Final = re.compile(rb"\xac([A-Za-z0-9+/]{11}=)")


def with_place(request: bytes) -> bytes:
    """Return an encoded request with bytes for a place in base64. No other value is decoded."""
    # Each of these lists is short enough for a header of one byte.
    index = next((at for verb, at in _POSITIONS.items() if request.startswith(verb, 1)), 0)
    cursor = Cursor(request)
    count, is_dict = cursor.enter() or (0, False)
    if is_dict or not 0 < index < count:
        return request
    for _ in range(index):
        cursor.value()
    if (found := _BASE64_PLACE.match(request, len(request) - len(cursor.rest))) is None:
        return request
    return request[: found.start()] + encode(b64decode(found[1])) + request[found.end() :]
