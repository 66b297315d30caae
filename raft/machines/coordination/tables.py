"""Tables that keep their indexes right, and whose changes can be taken back."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, Generic, Protocol, TypeVar

from sortedcontainers import SortedList  # type: ignore[import-untyped]

from raft.machines.coordination.rows import TableRow
from raft.machines.overlaid import Overlaid

K = TypeVar("K", str, int)
R = TypeVar("R", bound=TableRow)
T = TypeVar("T")

BLOCK_ROWS: Final = 32

Undo = list[tuple["RowTable[Any, Any]", Any, Any]]
"""For each change of a command: the table, the key, and the row that was there or None."""


class InOrder(Protocol[T]):
    """The part of `SortedList` that is used here."""

    def add(self, value: T) -> None:
        """Put `value` in its place."""

    def remove(self, value: T) -> None:
        """Take `value` out."""

    def irange(self, minimum: T) -> Iterator[T]:
        """Yield the values from `minimum` on."""

    def __getitem__(self, at: int) -> T: ...

    def __iter__(self) -> Iterator[T]: ...

    def __len__(self) -> int: ...


in_order: Callable[[], InOrder[Any]] = SortedList


def note(values: InOrder[T] | set[T], value: T, sign: int) -> None:
    """Add `value` to an index if `sign` is 1; remove it if that is -1."""
    if sign > 0:
        values.add(value)
    else:
        values.remove(value)


class NumberedRows:
    """Rows that come and go in the order of their numbers, with the methods of `Overlaid`.

    They stand in small blocks that are replaced and never changed. One large dict would be rebuilt
    again and again under such changes, and stop the node for 15 ms each time.
    """

    def __init__(self) -> None:
        self.blocks: dict[int, dict[int, object]] = {}
        self.written = self

    def get(self, number: int) -> object:
        """Return a row, or None."""
        return self.blocks.get(number // BLOCK_ROWS, {}).get(number)

    def __setitem__(self, number: int, row: object) -> None:
        at = number // BLOCK_ROWS
        self.blocks[at] = {**self.blocks.get(at, {}), number: row}

    def delete(self, number: int) -> None:
        """Remove a row that is there."""
        block = self.blocks[number // BLOCK_ROWS] = self.blocks[number // BLOCK_ROWS].copy()
        del block[number]
        if not block:
            del self.blocks[number // BLOCK_ROWS]

    def drain(self, count: int) -> bool:
        """Drop about `count` rows; tell whether any are left."""
        for _ in range(min(count // BLOCK_ROWS, len(self.blocks))):
            self.blocks.popitem()
        return bool(self.blocks)


class RowTable(Generic[K, R]):
    """Rows by key."""

    def __init__(
        self, kind: type[R], index: Callable[[K, R, int], None], undo: Undo, store: type = Overlaid
    ) -> None:
        """Call `index` with 1 for each row that comes, and with -1 for each that goes."""
        self.kind = kind
        self.rows: Any = store()
        self.get: Callable[[K], R | None] = self.rows.get
        self._index: Callable[[K, R, int], None] = index
        self._undo = undo

    def __getitem__(self, key: K) -> R:
        row = self.get(key)
        if row is None:
            raise KeyError(key)
        return row

    def put(self, key: K, row: R | None) -> None:
        """Replace the row under `key`; None removes it."""
        self._undo.append((self, key, self.exchange(key, row)))

    def exchange(self, key: K, row: R | None) -> R | None:
        """Do as `put` does, for good; return the row that was there."""
        old = self.get(key)
        if old is not None:
            self._index(key, old, -1)
        if row is None:
            self.rows.delete(key)
        else:
            self.rows.written[key] = row
            self._index(key, row, 1)
        return old
