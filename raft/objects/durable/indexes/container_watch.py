"""Finds the changed ones among rows that are dicts, lists or sets.

Python gives no notice of a change in these, so each search compares all rows with their copies.
That runs in C, and is about a hundred times as fast as examining them for an index.
"""

from __future__ import annotations

from itertools import compress
from operator import ne
from typing import Any

from raft.objects.durable.values.in_place import Images


class ContainerWatch:
    """Rows by their keys, and a copy of each."""

    def __init__(self) -> None:
        self.rows: dict[bytes, object] = {}
        self._copies: dict[bytes, object] = {}

    def add(self, key: bytes, row: object) -> bool:
        """Watch a row if it is a container. Return False if a change within it could be missed."""
        if type(row) not in (dict, list, set):
            return True
        shared: list[object] = []
        self.rows[key], self._copies[key] = row, _copied(row, shared)
        (images := Images()).take(shared)
        return not images.mutable_ids

    def discard(self, key: bytes) -> None:
        """Stop watching a row."""
        self.rows.pop(key, None)
        self._copies.pop(key, None)

    def changed(self) -> list[bytes]:
        """Return the keys of the rows that differ from their copies. A value's `==` may raise."""
        return list(compress(self.rows, map(ne, self.rows.values(), self._copies.values())))


def _copied(value: Any, shared: list[object]) -> Any:
    """Copy the containers in a value, and add all else, such as records, to `shared`."""
    if type(value) is dict:
        return {key: _copied(each, shared) for key, each in value.items()}
    if type(value) is list:
        return [_copied(each, shared) for each in value]
    if type(value) is set:
        return value.copy()
    shared.append(value)
    return value
