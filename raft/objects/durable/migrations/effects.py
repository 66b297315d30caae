"""Counts the rows that a migration changes, and keeps a few of them to show to its author."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from raft.objects.durable.rows.fields import Field
from raft.objects.durable.rows.unit import Unit
from raft.objects.durable.schema.evolution import recorded_in
from raft.objects.durable.schema.plain_json import json_of
from raft.objects.durable.schema.plain_rows import Rewrite, with_defaults
from raft.objects.durable.state.store import FIELDS, TYPES, Store, Write
from raft.objects.durable.values import keys, pack, unpack
from raft.objects.durable.values.converters import Converter
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.unions import Union
from raft.objects.interfaces import ChangedField, RowSample
from raft.objects.table import MISSING

SAMPLES: Final = 3


class Effects:
    """The differences between the state `before` a migration and that of its `unit`."""

    def __init__(self, fields: Iterable[Field], before: Store, unit: Unit) -> None:
        self._fields = {(it.table, it.key): it for it in fields if not it.name.startswith("_raft_")}
        self._before, self._unit = before, unit
        self._chosen: dict[str, list[tuple[Field, bytes]]] = {}

    def _choose(self, heading: str, field: Field, key: bytes) -> None:
        if len(chosen := self._chosen.setdefault(heading, [])) < SAMPLES:
            chosen.append((field, key))

    def changed_fields(self, writes: list[Write]) -> list[ChangedField]:
        """Count the rows that `writes` change under their keys, by the innermost field."""
        counts = Counter[str]()
        read_old, read_new = _readers(self._before), _readers(self._unit.store)
        for (table, key), row in {(at, key): it for at, key, it in writes}.items():
            self._unit.progress += 1
            field = self._fields.get((table, key if table == FIELDS else b""))
            before = self._before[table].get(key)
            if field is None or row in (None, before):
                continue
            if before is MISSING:
                self._choose(f"New in {field.name}", field, key)
                continue
            old = read_old[field.stored_name](unpack(before))
            new = read_new[field.stored_name](unpack(row))
            for path in _changed_paths(field.converter, field.name, old, new):
                counts[path] += 1
                if counts[path] <= SAMPLES:
                    self._choose(f"Changes of {path}", field, key)
        return [ChangedField(*each) for each in sorted(counts.items())]

    def samples(self, writes: list[Write]) -> list[RowSample]:
        """Return some of the rows that `changed_fields` has seen, and some that `writes` delete."""
        states = self._before, self._unit.store
        for table, key in dict.fromkeys(it[:2] for it in writes if it[2] is None):
            before, after = (each[table].get(key) for each in states)
            if (field := self._fields.get((table, b""))) and after is MISSING is not before:
                self._choose(f"Gone from {field.name}", field, key)
        types = [recorded_in(each[TYPES].get(b"")).fields for each in states]
        found = []
        for heading, chosen in sorted(self._chosen.items()):
            for field, key in chosen:
                rows = [each[field.table].get(key) for each in states]
                specs = [each[field.stored_name].spec for each in types]
                shown = [
                    row
                    if row is MISSING
                    else json_of(it.items[1] if field.is_table else it, row, False)
                    for it, row in zip(specs, rows, strict=True)
                ]
                name = f"{field.name}[{keys.decode(key)!r}]" if field.is_table else field.name
                found.append(RowSample(heading, name, *shown))
        return found


def _readers(store: Store) -> dict[str, Rewrite]:
    """Return for each field a function that gives its rows with the defaults that they lack."""
    specs = ((at, it.spec) for at, it in recorded_in(store[TYPES].get(b"")).fields.items())
    return {at: with_defaults(it.items[1] if it.kind == "table" else it) for at, it in specs}


def _changed_paths(converter: Converter, path: str, old: Any, new: Any) -> set[str]:
    """Return where two plain values at `path` differ, such as "orders.lines.price"."""
    if type(old) is type(new) and old == new:
        return set()
    if (
        isinstance(converter, Union)
        and len(own := [it for it in converter.items if it.kind != "None"]) == 1
    ):
        converter = own[0]
    found: set[str] = set()
    if type(old) is type(new) is dict and isinstance(converter, Record):
        for name, at, inner, _ in converter.slots:
            # A field that is new in this release changes no row by having its default.
            is_default = at not in old and pack(new.get(at)) == converter.first_defaults.get(at)
            if old.get(at) != new.get(at) and not is_default:
                found |= _changed_paths(inner, f"{path}.{name}", old.get(at), new.get(at))
    elif type(old) is type(new) is list and converter.kind == "list" and len(old) == len(new):
        for before, after in zip(old, new, strict=True):
            if before != after:
                found |= _changed_paths(converter.items[0], path, before, after)
    else:
        found.add(path)
    return found
