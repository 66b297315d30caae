"""The fields of an object that a node serves: their encoding, the undo log, and snapshots.

Each stored value passes through its encoder and decoder, so a running node holds exactly what a
restored one will. While an older schema is in force, a value loses what that schema lacks.

A snapshot is a row of slices (`raft.machines.slices`). The first is `"objects 1"` with the encoded
`[schema, revision, history]`. Each further one is a field's name with its encoded value, or with
the encoded pair of some keys and their rows. The last one is `["$end"]`.
`raft/objects/schema.py` has the schema's JSON.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter, is_not
from typing import Any, Final

import msgspec

from raft.errors import BadConfiguration
from raft.machines.slices import packed
from raft.objects.changes import Key
from raft.objects.plan import Plan, StateField
from raft.objects.schema import Schema
from raft.objects.shapes import BYTES, Shape, from_plain, projected, strict_type, to_plain
from raft.objects.table import LEAF_ROWS, MISSING, SortedRows, Storage, Table

FORMAT: Final = "objects 1"
END: Final = "$end"
SLICE_BYTES: Final = 256 << 10
NO_ROW: Final[tuple[Any, Any, Any]] = (MISSING, None, None)

_assign: Final = object.__setattr__
_to_builtins: Final = msgspec.to_builtins
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_pair: Final = msgspec.msgpack.Decoder(tuple[msgspec.Raw, msgspec.Raw]).decode
_decode_rows: Final = msgspec.msgpack.Decoder(tuple[bytes, ...]).decode


class Converter:
    """Checks and encodes the values of one annotation, under the schema in force.

    Attributes:
        rules: equal for two converters that treat each value alike.
    """

    def __init__(self, annotation: Any, own: Shape, active: Shape | None = None) -> None:
        self.rules = annotation, None if active == own else active
        self.decode = msgspec.msgpack.Decoder(annotation).decode
        self._older = None if active is None or active == own else (active, strict_type(active))

    def encode(self, value: object) -> bytes:
        """Return the bytes of a value that was checked before."""
        plain = to_plain(value)
        return _encode(plain if self._older is None else projected(plain, self._older[0]))

    def checked(self, value: object) -> tuple[Any, bytes, Any]:
        """Return a value's plain form, its bytes, and what they decode to; or raise."""
        plain = _to_builtins(value, builtin_types=BYTES)
        if self._older is not None:
            plain = projected(plain, self._older[0])
            from_plain(plain, self._older[1])
        content = _encode(plain)
        return plain, content, self.decode(content)


class TableStorage(Storage):
    """The rows of a table that a node serves.

    Attributes:
        is_active: whether the schema in force has the table. If not, its changes are undone.
    """

    def __init__(self, field: StateField, state: State) -> None:
        super().__init__()
        self.field, self._state = field, state
        self.is_active = True
        key_type = field.types[0]
        self.decode_keys = msgspec.msgpack.Decoder(tuple[key_type, ...]).decode  # type: ignore[valid-type]
        self._has_times = any("time" in each.kind for each in field.field.shape.items[0].walk())
        self.follow(field.field.shape)

    def follow(self, active: Shape) -> None:
        """Encode as the shape `active` says."""
        self._keys, self._values = map(
            Converter, self.field.types, self.field.field.shape.items, active.items
        )
        self._has_text_keys = self.field.types[0] is str and active.items[0].kind == "str"
        self.decode = self._values.decode  # type: ignore[assignment,method-assign]

    def put(self, key: Any, value: Any) -> None:
        """See `Storage`; it records what was there."""
        undo = self._state.undo
        if undo is None:
            raise TypeError(f"{self.field.name} can be changed only by a command")
        if value is not MISSING:
            key, value = self.encoded(key, value)
        key, before = self.rows.exchange(key, value)
        undo.append((self, key, before))

    def encoded(self, key: Any, value: Any) -> tuple[Any, bytes]:
        """Return a key and a row as they are stored."""
        if not (self._has_text_keys and type(key) is str and key.isascii()):
            given, key = key, self._keys.checked(key)[2]
            if key != given or (self._has_times and _is_naive(key)):
                raise ValueError(f"{self.field.name}: the key {given!r} has no place in the order")
        plain, content, _ = self._values.checked(value)
        self._state.last_row = value, self._values.rules, plain
        # The encoder's own bytes have room to spare.
        return key, memoryview(content).tobytes()

    def reset(self) -> None:
        """Hold the rows of the default."""
        self.rows = SortedRows()
        for key, value in self.field.default:
            self.rows.exchange(*self.encoded(key, value))


def _is_naive(key: Any) -> bool:
    if isinstance(key, tuple):
        return any(map(_is_naive, key))
    return getattr(key, "tzinfo", True) is None


class State:
    """The fields of one object.

    Attributes:
        undo: while a command runs, the table, key and former row of each change; else None.
        last_row: the value, the converter's rules and the plain form of the row stored last.
    """

    def __init__(self, plan: Plan, instance: Any) -> None:
        """Take over the fields of `instance`; raise `BadConfiguration` unless they are defaults."""
        self.undo: list[tuple[TableStorage, Any, Any]] | None = None
        self.last_row = NO_ROW
        self._instance = instance
        self._scalars = [each for each in plan.fields if not each.is_table]
        self._tables = {
            each.stored_name: TableStorage(each, self) for each in plan.fields if each.is_table
        }
        self._names = [
            each.name for each in (*self._scalars, *(t.field for t in self._tables.values()))
        ]
        # With two more names the result is a tuple for any number of fields.
        self._read = attrgetter(*self._names, "__class__", "__class__")
        self._converters: dict[str, Converter] = {}
        self._contents: dict[int, tuple[Any, bytes]] = {}
        """By a field's position, a recent value with its bytes."""
        self._active_names: set[str] = set()
        for each in plan.fields:
            found = getattr(instance, each.name)
            if (list(found.items()) if isinstance(found, Table) else found) != each.default:
                raise BadConfiguration(
                    f"{plan.name}.{each.name} differs from its default; make the object without "
                    "arguments, and change it by commands"
                )
        for storage in self._tables.values():
            getattr(instance, storage.field.name)._storage = storage
        self._values = self._read(instance)
        self.follow(plan.schema, resets=True)

    def follow(self, active: Schema, resets: bool = False) -> None:
        """Go on under the schema `active`. Only a field of both schemas keeps its content."""
        kept = set() if resets else self._active_names & active.state.keys()
        self._active_names, self._converters, self._contents = set(active.state), {}, {}
        for each in self._scalars:
            field = active.state.get(each.stored_name)
            converter = Converter(each.types[0], each.field.shape, (field or each.field).shape)
            if field is not None:
                self._converters[each.stored_name] = converter
            if each.stored_name not in kept:
                self._set(each.name, converter.checked(each.default)[2])
        for name, storage in self._tables.items():
            storage.is_active = name in active.state
            storage.follow(active.state.get(name, storage.field.field).shape)
            if name not in kept:
                storage.reset()
        self._values = self._read(self._instance)

    def _set(self, name: str, value: object) -> None:
        _assign(self._instance, name, value)

    def put_back_fields(self) -> list[str]:
        """Undo assignments to fields since the last command; return the names of those fields."""
        now = self._read(self._instance)
        changed = [
            (name, before)
            for name, before, found in zip(self._names, self._values, now, strict=False)
            if before is not found
        ]
        for name, before in changed:
            self._set(name, before)
        return [name for name, _ in changed]

    def has_assignments(self) -> bool:
        """Tell whether a field was assigned since the last command."""
        return any(map(is_not, self._values, self._read(self._instance)))

    def roll_back(self) -> None:
        """Undo all of the running command."""
        for storage, key, row in reversed(self.undo or ()):
            storage.rows.exchange(key, row)
        self.put_back_fields()

    def commit(self) -> list[Key]:
        """Keep the changes of the running command; return their keys. It raises for a bad value."""
        instance, keys, has_inactive = self._instance, [], False
        for storage, key, _ in self.undo or ():
            if storage.is_active:
                keys.append((storage.field.name, key))
            else:
                has_inactive = True
        values = self._values
        for at, found in enumerate(self._read(instance)):
            if found is not values[at]:
                name = self._names[at]
                stored, is_changed = self._checked_field(at, found)
                _assign(instance, name, stored)
                if is_changed:
                    keys.append((name, None))
        self._values = self._read(instance)
        for storage, key, row in reversed(self.undo or ()) if has_inactive else ():
            if not storage.is_active:
                storage.rows.exchange(key, row)
        return keys

    def _checked_field(self, at: int, found: object) -> tuple[Any, bool]:
        """Return what a field holds after an assignment, and whether that is a change."""
        if at >= len(self._scalars):
            raise TypeError(f"{self._names[at]} cannot be replaced; use its clear() and update()")
        before, converter = self._values[at], self._converters.get(self._scalars[at].stored_name)
        if converter is None:
            return before, False
        _, content, stored = converter.checked(found)
        known, former = self._contents.get(at, (MISSING, b""))
        self._contents[at] = stored, content
        # By bytes: whether two equal values are one object differs from node to node.
        return stored, content != (former if known is before else converter.encode(before))

    def snapshot(self, head: list[Any]) -> Iterator[bytes]:
        """Return the slices of this moment."""
        scalars = [
            (each.stored_name, self._converters[each.stored_name], value)
            for each, value in zip(self._scalars, self._values, strict=False)
            if each.stored_name in self._converters
        ]
        tables = {name: each.rows.frozen() for name, each in self._tables.items() if each.is_active}

        def slices() -> Iterator[bytes]:
            yield from packed([FORMAT, _encode(head)])
            for name, converter, value in scalars:
                yield from packed([name, converter.encode(value)])
            for name, leaves in tables.items():
                for keys, rows in _batches(*leaves):
                    yield from packed([name, _encode([to_plain(keys), rows])])
            yield from packed([END])

        return slices()

    def clearing(self) -> Iterator[None]:
        """Remove all rows, a leaf in each step."""
        for storage in self._tables.values():
            while storage.rows.count:
                storage.rows.drop_leaf()
                yield

    def filling(self, active: Schema, slices: Iterator[list[Any]]) -> Iterator[None]:
        """Take the slices behind the head, one in each step; raise ValueError if they are cut."""
        self.follow(active, resets=True)
        for storage in self._tables.values():
            if storage.is_active:
                storage.rows = SortedRows()
        names = {each.stored_name: each.name for each in self._scalars}
        for name, *content in slices:
            if name == END:
                self._values = self._read(self._instance)
                return
            if name in names:
                self._set(names[name], self._converters[name].decode(content[0]))
            else:
                storage = self._tables[name]
                keys, rows = _decode_pair(content[0])
                storage.rows.extend(storage.decode_keys(keys), _decode_rows(rows))
            yield
        raise ValueError("the snapshot is cut off")


def _batches(all_keys: list[Any], all_rows: list[Any]) -> Iterator[tuple[list[Any], list[bytes]]]:
    """Yield keys and rows by count and size, whatever the leaves are; each is let go after use."""
    keys: list[Any] = []
    rows: list[bytes] = []
    size_bytes = 0
    while all_keys:
        for key, row in zip(all_keys.pop(), all_rows.pop(), strict=True):
            keys.append(key)
            rows.append(row)
            size_bytes += len(row) + (len(key) if type(key) in (str, bytes) else 0)
            if size_bytes >= SLICE_BYTES or len(rows) == LEAF_ROWS:
                yield keys, rows
                keys, rows, size_bytes = [], [], 0
    if rows:
        yield keys, rows
