"""The rows that passes have added ahead of their cursors, and therefore leave out.

A key is kept under the name and the *generation* of its pass until the cursor is beyond it. A pass
that ends early leaves keys behind, so the next one of that name takes a higher generation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Final

from attrs import define

from raft.objects.durable.rows.fields import Field
from raft.objects.durable.rows.unit import Unit
from raft.objects.table import MISSING, Table

DELETED_KEYS: Final = 1000
"""The most obsolete keys that one slice deletes."""

Position = tuple[str, int, bytes]
"""The name of a pass, its generation, and an encoded key of its table."""


@define(eq=False)
class AddedRows:
    """The keys of those rows. Only a command may change them."""

    positions: Table[Position, None]

    def new_generation(self, name: str) -> int:
        """Return a generation above all that have keys under this name."""
        last = next(self.positions.range((name, 0, b""), _end_of(name), reverse=True), None)
        return 1 if last is None else last[0][1] + 1

    def delete_obsolete(self, position_of: Callable[[str], Position | None]) -> None:
        """Delete some keys of passes that have ended or are beyond them."""
        obsolete: list[Position] = []
        start = None
        while len(obsolete) < DELETED_KEYS and (first := next(self.positions.range(start), None)):
            name = first[0][0]
            passed = self.positions.range(start, position_of(name) or _end_of(name))
            obsolete += [key for key, _ in islice(passed, DELETED_KEYS - len(obsolete))]
            start = _end_of(name)
        for key in obsolete:
            del self.positions[key]


def _end_of(name: str) -> Position:
    return name + "\0", 0, b""


@contextmanager
def additions(unit: Unit, field: Field) -> Iterator[Callable[[], list[bytes]]]:
    """Yield a function that returns the keys which a table has gained since its last call."""
    rows = unit.store[field.table]
    was_absent: dict[bytes, bool] = {}

    def watch(key: bytes) -> None:
        was_absent.setdefault(key, rows.get(key) is MISSING)

    def take() -> list[bytes]:
        keys = [key for key in was_absent if was_absent[key] and rows.get(key) is not MISSING]
        was_absent.clear()
        return keys

    watchers = unit.watchers.setdefault(field, [])
    watchers.append(watch)
    try:
        yield take
    finally:
        watchers.remove(watch)
        if not watchers:
            del unit.watchers[field]
