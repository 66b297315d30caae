"""The changes of the stored fields that come with the migrations of one switch.

A field whose type has changed begins empty, and a migration must read all its former rows. At the
end, the deleted fields that the class statement calls `retired` are erased.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any, TypeVar

from msgspec.structs import replace

from raft.errors import CommandError
from raft.objects.durable import keys, plain_rows
from raft.objects.durable.evolution import recorded_in
from raft.objects.durable.fields import Field
from raft.objects.durable.served import Served
from raft.objects.durable.shapes import Part, Recorded, Shape
from raft.objects.durable.store import FIELDS, TYPES, Store, Write
from raft.objects.durable.values import pack, unpack
from raft.objects.table import MISSING, SortedRows

T = TypeVar("T")


class _Version:
    """The state and its types at one moment."""

    def __init__(self, store: Store) -> None:
        self.store, self.fields = store.fork(), recorded_in(store[TYPES].get(b"")).fields

    def place(self, name: str) -> tuple[str, SortedRows]:
        """Return the table that has the rows of a recorded field, and these rows."""
        if self.fields[name].shape.kind == "table":
            return name, self.store[name]
        (rows := SortedRows()).exchange(name.encode(), self.store[FIELDS].get(name.encode()))
        return FIELDS, rows


class Migration:
    """One switch to a higher version, on the leader's copy of the state."""

    def __init__(self, served: Served) -> None:
        self._served, self._fork, self._retired = served, served.unit.store, served.kind._retired
        self._unfit: dict[Field, str] = {}
        """The fields whose types have changed, with their problems."""
        self._taken_in: dict[Field, int] = {}
        """The number of the migration that has asked for the former rows of such a field."""
        self._read: set[str] = set()
        self._step = 0

    def begin(self) -> list[Write]:
        """Empty each field that does not fit the stored data, and record this code's types."""
        fork, evolution = self._fork, self._served.evolution
        writes = evolution.record(fork)
        if evolution.renamings:
            raise CommandError("stored-types", ". ".join(evolution.renamings))
        self._first = self._latest = _Version(fork)
        self._unfit = {each: each.problem for each in self._served.fields if each.problem}
        recorded = recorded_in(fork[TYPES].get(b""))
        for field in self._unfit:
            name = field.stored_name
            recorded.fields[name] = replace(recorded.fields[name], shape=field.shape)
            recorded.accepted[name], fork[name] = [], SortedRows()
            fork[FIELDS].exchange(name.encode(), MISSING)
        defaults = [it for each in self._unfit if not each.is_table for it in each.initial_writes()]
        return writes + self._recording(recorded, defaults)

    def _recording(self, recorded: Recorded, writes: list[Write]) -> list[Write]:
        """Store `writes` and changed types, and then what follows from those for this code."""
        writes.append((TYPES, b"", pack(recorded)))
        self._fork.put(writes)
        return writes + self._served.evolution.record(self._fork)

    def steps(self, due: Sequence[T]) -> Iterator[T]:
        """Yield the migrations that are due, each after the preparation for it."""
        for self._step, each in enumerate(due):
            self._latest = _Version(self._fork)
            for field in self._unfit.keys() - self._taken_in.keys():
                # An earlier migration would find it empty, and so leave its rows as they were.
                field.problem = "" if self._step == len(due) - 1 else _too_many(field)
            yield each

    def former(self, name: str) -> Iterator[tuple[Any, Any]]:
        """See `Durable.former`."""
        field = next((each for each in self._served.fields if each.name == name), None)
        stored_name, version = field.stored_name if field else self._stored_name(name), self._latest
        field = next((it for it in self._unfit if it.stored_name == stored_name), None)
        if field is not None:
            if self._taken_in.setdefault(field, self._step) != self._step:
                raise CommandError("stored-types", _too_many(field))
            field.problem, version = "", self._first
        return self._rows(version, stored_name)

    def _stored_name(self, name: str) -> str:
        """Return the stored name of a field that this code lacks, or has renamed."""
        fields = self._first.fields
        found = [at for at, part in fields.items() if part.is_among([name], at)]
        if not found:
            known = ", ".join(sorted((at, *part.names)[-1] for at, part in fields.items()))
            text = f"self.former({str(name)[:100]!r}) names no stored field; there are {known}"
            raise CommandError("bad-command", text)
        return found[0]

    def _rows(self, version: _Version, name: str) -> Iterator[tuple[Any, Any]]:
        (table, rows), shape = version.place(name), version.fields[name].shape
        shape = shape if table == FIELDS else shape.items[1]
        for count, (key, row) in enumerate(rows.forwards(MISSING), 1):
            self._served.unit.progress += 1
            if count == rows.count and version is self._first:
                self._read.add(name)
            found = plain_rows.as_last_read(shape, unpack(row))
            yield None if table == FIELDS else keys.decode(key), found

    def end(self) -> list[Write]:
        """Raise `CommandError` if former rows were left unread; return the last writes."""
        writes: list[Write] = []
        for field, problem in self._unfit.items():
            table, rows = self._first.place(name := field.stored_name)
            if rows.count and name not in self._read:
                raise CommandError(
                    "stored-types",
                    f"it must read self.former({field.name!r}) to the end, or those rows would be "
                    f"lost ({problem})",
                )
            kept, field.problem = self._fork[table], ""
            writes += [
                (table, at, None) for at, _ in rows.forwards(MISSING) if kept.get(at) is MISSING
            ]
        return writes + self._erase_retired()

    def _erase_retired(self) -> list[Write]:
        now, writes = _Version(self._fork), list[Write]()
        recorded = recorded_in(self._fork[TYPES].get(b""))
        own = {each.stored_name for each in self._served.fields}
        for name, part in now.fields.items():
            table, rows = now.place(name)
            if name not in own and part.is_among(self._retired, name):
                del recorded.fields[name]
                recorded.accepted.pop(name, None)
                writes += [(table, key, None) for key, _ in rows.forwards(MISSING)]
            elif (shape := _without_retired(part.shape, self._retired)) != part.shape:
                recorded.fields[name] = replace(part, shape=shape)
                # A release that has the erased field is checked anew. The positions stay.
                recorded.accepted[name] = [""] * len(recorded.accepted.get(name, ()))
                writes += self._rewritten(table, rows, shape if table == FIELDS else shape.items[1])
        return self._recording(recorded, writes)

    def _rewritten(self, table: str, rows: SortedRows, shape: Shape) -> Iterator[Write]:
        for key, row in rows.forwards(MISSING):
            self._served.unit.progress += 1
            if (content := pack(plain_rows.without_unrecorded(shape, unpack(row)))) != row:
                yield table, key, content


def _without_retired(shape: Shape, retired: Collection[str]) -> Shape:
    fields: dict[str, Part] = {
        name: replace(part, shape=_without_retired(part.shape, retired))
        for name, part in shape.fields.items()
        if not (part.gone and part.is_among(retired, name, shape.classes))
    }
    items = tuple(_without_retired(each, retired) for each in shape.items)
    return replace(shape, items=items, fields=fields)


def _too_many(field: Field) -> str:
    return (
        f"several migrations are due that use {field.name}, whose type has changed; first upgrade "
        "to a release that has only the earlier one"
    )
