"""Stored values in answers, which stay encoded where decoding them would be too expensive.

A value of 256 KiB can hold 256,000 lists, and decoding creates an object for each. The codec writes
a `Raw` as the value that it contains, so callers get the same answer either way.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from msgspec import Raw

from raft.codec.scanning import CONTAINERS
from raft.coordination.machine import checks

MOST_DECODED_BYTES: Final = 100_000
"""The most bytes of lists and dicts that are decoded for one page."""


def is_container(encoded: bytes) -> bool:
    """Return whether an encoded value is a list or a dict."""
    return encoded[0] in CONTAINERS


def most_containers(encoded: bytes) -> int:
    """Return an upper bound on the number of lists and dicts in an encoded value."""
    return len(encoded) - len(encoded.translate(None, CONTAINERS))


class PageValues:
    """Decodes the stored values of one answer, within a budget for the size of lists and dicts."""

    __slots__ = ("_left",)

    def __init__(self) -> None:
        self._left = MOST_DECODED_BYTES

    def of(self, encoded: bytes) -> Any:
        """Decode a value, or wrap it in a `Raw` once this answer has too many lists and dicts."""
        if encoded[0] in CONTAINERS:
            self._left -= len(encoded)
            if self._left < 0:
                return Raw(encoded)
        return checks.decode(encoded)


def page(limit: object, rows: Iterable[list[Any]], value_at: int) -> list[list[Any]]:
    """Return one page of at most `limit` rows, with the value in column `value_at` decoded."""
    values = PageValues()

    def decoded(row: list[Any]) -> list[Any]:
        row[value_at] = values.of(row[value_at])
        return row

    return checks.page(limit, map(decoded, rows))
