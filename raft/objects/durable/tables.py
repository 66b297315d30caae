"""The `Table` that a node gives to the application, whose rows are in the store."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from raft.objects.durable import keys
from raft.objects.durable.fields import Field, bad_value
from raft.objects.durable.shapes import Misfit
from raft.objects.durable.unit import Unit
from raft.objects.table import MISSING, SortedRows, Table


class ServedTable(Table[Any, Any]):
    """A `Table` over a unit of work. As in a dict, a key of another type has no row."""

    def __init__(self, unit: Unit, field: Field) -> None:
        self._unit, self._field = unit, field

    def _stored(self) -> SortedRows:
        field = self._field
        if field.problem:
            field.check_usable()
        return self._unit.store[field.table] if field.is_recorded else field.initial

    _rows = property(_stored)

    def _bound(self, key: Any) -> bytes:
        try:
            return self._field.encode_key(key)
        except Misfit as error:
            raise bad_value(f"a key of {self._field.name}", error) from None

    def _key(self, content: bytes) -> Any:
        try:
            return self._field.key_of(content)
        except Misfit as error:
            raise self._field.unreadable(error) from None

    def _scan(self, pairs: Iterable[tuple[bytes, bytes]]) -> Iterable[tuple[bytes, bytes]]:
        return pairs if self._unit.rows is None else self._unit.scan(self._field, pairs)

    def __reduce__(self) -> Any:
        """Let `copy` and `pickle` make a table of the same values that is no part of the state."""
        return Table, (list(self.range()),)

    def __len__(self) -> int:
        return self._stored().count

    def __contains__(self, key: object) -> bool:
        try:
            return self._stored().get(self._field.encode_key(key)) is not MISSING
        except Misfit:
            return False

    def get(self, key: Any, /, default: Any = None) -> Any:
        """See `Table`."""
        try:
            content = self._stored().get(at := self._field.encode_key(key))
        except Misfit:
            return default
        return default if content is MISSING else self._unit.read(self._field, at, content)

    def __getitem__(self, key: Any) -> Any:
        if (value := self.get(key, MISSING)) is MISSING:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Any, value: Any) -> None:
        try:
            at = self._field.checked_key(key)
        except Misfit as error:
            raise bad_value(f"a key of {self._field.name}", error) from None
        self._unit.write(self._field, at, value)

    def __delitem__(self, key: Any) -> None:
        if key not in self:
            raise KeyError(key)
        self._unit.write(self._field, self._bound(key), MISSING)

    def __iter__(self) -> Iterator[Any]:
        return (self._key(key) for key, _ in self._scan(self._rows.forwards(MISSING)))

    def __reversed__(self) -> Iterator[Any]:
        return (self._key(key) for key, _ in self._scan(self._rows.backwards(MISSING)))

    def clear(self) -> None:
        """See `Table`."""
        for key, _ in self._rows.forwards(MISSING):
            self._unit.write(self._field, key, MISSING)

    def range(self, start: Any = None, end: Any = None, *, reverse: bool = False) -> Iterator[Any]:
        """See `Table`."""
        low, high = (MISSING if each is None else self._bound(each) for each in (start, end))
        rows: Iterable[Any] = self._rows.backwards(high) if reverse else self._rows.forwards(low)
        for key, row in self._scan(rows):
            if (start is not None and key < low) if reverse else (end is not None and key >= high):
                return
            yield self._key(key), self._unit.read(self._field, key, row)

    def starting_with(self, prefix: Any) -> Iterator[Any]:
        """See `Table`."""
        try:
            begin = keys.prefix_of(self._bound(prefix))
        except Misfit as error:
            raise bad_value(f"a key of {self._field.name}", error) from None
        for key, row in self._scan(self._rows.forwards(begin)):
            if not key.startswith(begin):
                return
            yield self._key(key), self._unit.read(self._field, key, row)
