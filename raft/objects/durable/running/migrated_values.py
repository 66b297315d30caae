"""Finds the values that a migration has stored against the declared constraints of their fields.

Reading checks no constraint, but a caller cannot send such a row back, so each edit of it would
fail. Values that were stored before the migration do not count, even if their rows have moved,
because a constraint may be newer than they are.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple

from raft.errors import CommandError
from raft.objects.durable.callers.tracing import comparable, maps_in
from raft.objects.durable.migrations.migration_unit import MigrationUnit
from raft.objects.durable.rows.fields import Field
from raft.objects.durable.schema.evolution import RESTORED, recorded_in
from raft.objects.durable.state.store import TYPES, Write
from raft.objects.durable.values import constraints, pack, unpack
from raft.objects.durable.values.converters import READING, Converter, report_once
from raft.objects.durable.values.models import converters_in
from raft.objects.durable.values.records import Record, Slot
from raft.objects.durable.values.specs import ValueTypeError
from raft.objects.durable.values.unions import Union
from raft.objects.table import MISSING

_Value = tuple[str, bytes]
"""The stored name of a record's field, and an encoded value of that field."""


class _Violation(NamedTuple):
    key: bytes
    text: str


class MigratedValues:
    """Keeps the rows from before the migrations, and compares them with the rows after."""

    def __init__(self, unit: MigrationUnit, fields: list[Field]) -> None:
        self._fields, self._before, self._unit = fields, unit.store.fork(), unit
        # Nobody can correct the rows of a backup before they are migrated, and it must open.
        self._only_warns = RESTORED in recorded_in(unit.store[TYPES].get(b"")).accepted
        self._is_constrained = cache(_is_constrained)
        self._defaults = cache(Record.constant_defaults)

    def check(self, writes: list[Write]) -> None:
        """Raise `CommandError` if `writes` add a value that breaks a constraint."""
        for field in self._fields:
            if not (self._is_constrained(field.converter) and (found := self._of(field, writes))):
                continue
            own = self._unit.store[field.table].forwards(MISSING)
            rows = (row for key, row in own if field.is_table or key == field.key)
            added = self._count(rows, found) - self._count(self._former_rows(), found)
            for key, text in (found[each] for each in added):
                if self._only_warns:
                    report_once(f"The migration of a restored backup has stored {text}")
                    continue
                self._unit.last_row = (field.name, key) if field.is_table else None
                raise CommandError(
                    "bad-value",
                    f"it would store {text}. Let the migration give a valid value, or loosen the "
                    "constraint",
                )

    def _of(self, field: Field, writes: list[Write]) -> dict[_Value, _Violation]:
        """Return the invalid values that the rows of a field have not had under the same keys."""
        found: dict[_Value, _Violation] = {}
        written = (key for table, key, _ in writes if table == field.table)
        for key in dict.fromkeys(it for it in written if field.is_table or it == field.key):
            self._unit.progress += 1
            old, new = (each[field.table].get(key) for each in (self._before, self._unit.store))
            if new is MISSING or new == old:
                continue
            former = None if old is MISSING else unpack(old)
            for record, slot, plain in self._changed(field.converter, former, unpack(new)):
                if broken := self._broken(record, slot, plain):
                    text = (
                        f"a value of {record.cls.__name__}.{slot.name} in {field.name} that breaks "
                        f"{constraints.written(broken)}, so no caller could send that row back"
                    )
                    found.setdefault(_value(slot.stored_name, plain), _Violation(key, text))
        return found

    def _changed(
        self, converter: Converter | None, old: Any, new: Any
    ) -> Iterator[tuple[Record, Slot, Any]]:
        """Yield the fields of the records within `new` that differ from `old`, or may do so."""
        if isinstance(converter, Union):
            converter, new = converter.member_of(new)
        if converter is None or not self._is_constrained(converter):
            return
        if not isinstance(converter, Record):
            for item, each in _items(converter, new):
                yield from self._changed(item, None, each)
            return
        old = old if type(old) is dict else {}
        for slot in converter.slots:
            before, after = old.get(slot.stored_name), new.get(slot.stored_name)
            if after is not None and after != before:
                yield converter, slot, after
                yield from self._changed(slot.converter, before, after)

    def _broken(self, record: Record, slot: Slot, plain: Any) -> constraints.Constraints:
        if declared := constraints.of_field(record.cls, slot.name):
            with suppress(ValueTypeError):
                broken = constraints.broken_by(slot.converter.load(plain, READING), declared)
                # A default need not fit the constraints of its field.
                if broken and pack(plain) != self._defaults(record)[slot.stored_name]:
                    return broken
        return {}

    def _former_rows(self) -> Iterator[bytes]:
        tables = (it for at, it in self._before.items() if at != TYPES)
        return (row for each in tables for _, row in each.forwards(MISSING))

    def _count(self, rows: Iterator[bytes], wanted: dict[_Value, _Violation]) -> Counter[_Value]:
        """Return how often the rows have each of the `wanted` values."""
        names, found = {name: pack(name) for name, _ in wanted}, Counter[_Value]()
        for row in rows:
            self._unit.progress += 1
            for plain in maps_in([unpack(row)]) if any(it in row for it in names.values()) else ():
                values = (_value(name, plain[name]) for name in names.keys() & plain.keys())
                found.update(each for each in values if each in wanted)
        return found


def _value(name: str, plain: Any) -> _Value:
    return name, comparable(pack(plain))


def _is_constrained(converter: Converter) -> bool:
    records = (each for each in converters_in(converter) if isinstance(each, Record))
    return any(constraints.of_field(it.cls, slot.name) for it in records for slot in it.slots)


def _items(converter: Converter, plain: Any) -> Iterator[tuple[Converter, Any]]:
    """Yield the items of a stored collection with their converters."""
    if converter.kind == "tuple":
        yield from zip(converter.items, plain, strict=True)
    elif converter.kind in ("dict", "pairs"):
        for pair in plain.items() if converter.kind == "dict" else plain:
            yield from zip(converter.items, pair, strict=True)
    else:
        for each in plain[1] if converter.kind == "deque" else plain:
            yield converter.items[0], each
