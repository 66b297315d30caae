"""Tables that maintain their indexes, and record their changes in an undo log."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from raft.coordination.machine.rows import TableRow
from raft.machines.overlaid import Overlaid
from raft.machines.sorted_keys import Blocks

K = TypeVar("K", str, int)
R = TypeVar("R", bound=TableRow)
T = TypeVar("T")

Undo = list[tuple["RowTable[Any, Any]", Any, Any]]
"""For each change of a command: the table, the key, and the row that was there or None."""


def update_index(values: Blocks[T], value: T, sign: int) -> None:
    """Add `value` to an index if `sign` is 1, or remove it if `sign` is -1."""
    if sign > 0:
        values.add(value)
    else:
        values.discard(value)


class RowTable(Generic[K, R]):
    """A table of rows by key, which updates its indexes and the undo log at each `put`."""

    def __init__(self, kind: type[R], index: Callable[[K, R, int], None], undo: Undo) -> None:
        """Create an empty table for rows of the class `kind`.

        `index(key, row, sign)` is called with 1 for each row that is added, and with -1 for each
        that is removed.
        """
        self.kind = kind
        self.rows: Any = Overlaid()
        self.get: Callable[[K], R | None] = self.rows.get
        self._index: Callable[[K, R, int], None] = index
        self._undo = undo

    def __getitem__(self, key: K) -> R:
        row = self.get(key)
        if row is None:
            raise KeyError(key)
        return row

    def put(self, key: K, row: R | None) -> None:
        """Store `row` under `key`, or remove the row for None; update indexes and undo log."""
        self._undo.append((self, key, self.exchange(key, row)))

    def exchange(self, key: K, row: R | None) -> R | None:
        """Replace a row like `put`, but without an undo record, and return the previous row."""
        old = self.get(key)
        if old is not None:
            self._index(key, old, -1)
        if row is None:
            self.rows.delete(key)
        else:
            self.rows.written[key] = row
            self._index(key, row, 1)
        return old
