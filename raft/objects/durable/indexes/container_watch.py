"""Finds the changed ones among rows that are dicts, lists or sets.

Python gives no notice of a change in these, so each search compares all rows with their copies.
That runs in C, and is about a hundred times as fast as examining them for an index. A copy shares
the records in its row, so a change within a record is not found here.
"""

from __future__ import annotations

from itertools import compress
from operator import ne
from typing import Any, Final

RENEWED_EVERY: Final = 256
"""Each such search gives all rows, so that those which the command has let go are dropped."""


class ContainerWatch:
    """Rows by their keys, and a copy of each."""

    def __init__(self) -> None:
        self._rows: dict[bytes, object] = {}
        self._copies: dict[bytes, object] = {}
        self._search_count = 0

    def add(self, key: bytes, row: object) -> None:
        """Watch a row, if it is a container."""
        if (copy := _copied(row)) is not row:
            self._rows[key], self._copies[key] = row, copy

    def discard(self, key: bytes) -> None:
        """Stop watching a row."""
        self._rows.pop(key, None)
        self._copies.pop(key, None)

    def changed(self) -> list[tuple[bytes, object]]:
        """Return the key and the copy of each row that may have changed. Their `==` may raise."""
        self._search_count += 1
        if not self._search_count % RENEWED_EVERY:
            return [*self._copies.items()]
        differences = map(ne, self._rows.values(), self._copies.values())
        return list(compress(self._copies.items(), differences))


def _copied(value: Any) -> Any:
    if type(value) is dict:
        return {key: _copied(each) for key, each in value.items()}
    if type(value) is list:
        return [_copied(each) for each in value]
    return value.copy() if type(value) is set else value
