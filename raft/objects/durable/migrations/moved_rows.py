"""Checks the rows that a migration has rebuilt under other keys.

The data does not say which former row became which new one. So each column is compared as a whole:
moving, dropping or adding rows cannot both remove a value from it and put another one in.
"""

from __future__ import annotations

from array import array
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator
from functools import partial

from attrs import Factory, define

from raft.objects.durable.migrations.differences import (
    Column,
    Columns,
    Difference,
    Path,
    as_rewritten,
)
from raft.objects.durable.migrations.places import RETYPED
from raft.objects.durable.values import pack

Rows = Callable[[], Iterable[Columns]]
"""Returns the columns of each row. The rows are read again instead of being kept in memory."""


@define
class Exchanges:
    """Notices that one row has got a value which another has lost, as when rows are renumbered.

    A constructor that resets, normalizes or hashes a value does not cause that.
    """

    is_found: bool = False
    _lost: set[int] = Factory(set)
    _got: set[int] = Factory(set)

    def add(self, changed: Difference) -> None:
        """Take a column of a row that differs from the former row under the same key."""
        lost, got = (hash((changed.path, pack(it.values))) for it in changed[1:])
        self.is_found |= lost in self._got or got in self._lost
        self._lost.add(lost)
        self._got.add(got)


def replaced_values(
    before: Rows,
    after: Rows,
    may_change: Callable[[Path], bool],
    may_shrink: Callable[[Path], bool],
) -> Iterator[Difference]:
    """Yield each column that has lost stored values, with only the values that differ.

    One that `may_shrink`, as when rows were dropped, must also have got new ones.
    """
    stored, defaults = _hashes(before(), may_change)
    new, _ = _hashes(after(), may_change)
    for path, hashes in stored.items():
        had, has = Counter(hashes), Counter(new[path])
        lost, made = had - has, has - had - Counter(defaults[path])
        if not lost or (not made and may_shrink(path)):
            continue
        found = Difference(path, _column(before(), path, lost), _column(after(), path, made))
        found.before.values = as_rewritten(found.after.node, found.before.values)
        if all(found.excess()) or not made:
            yield found


def _hashes(
    rows: Iterable[Columns], may_change: Callable[[Path], bool]
) -> tuple[dict[Path, array[int]], dict[Path, array[int]]]:
    """Return the hashes of each column's stored values, and those of its defaults."""
    stored: dict[Path, array[int]] = defaultdict(partial(array, "q"))
    defaults: dict[Path, array[int]] = defaultdict(partial(array, "q"))
    for columns in rows:
        for path, column in columns.items():
            if not may_change(path):
                values = (it for it in column.values if it is not RETYPED)
                (stored if column.is_stored else defaults)[path].extend(map(_hash, values))
    return stored, defaults


def _column(rows: Iterable[Columns], path: Path, hashes: Container[int]) -> Column:
    found = Column()
    for columns in rows:
        if path in columns and columns[path].is_stored:
            found.node = columns[path].node
            found.values += [it for it in columns[path].values if _hash(it) in hashes]
    return found


def _hash(value: object) -> int:
    return hash(pack(value))
