"""Converts the snapshot of a `Replicated` or `Coordinated` class, without the class's code.

Rows keep their bytes. Keys are encoded anew, and the schema becomes the recorded types.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from raft.errors import BadConfiguration
from raft.objects.durable.state.store import END, FIELDS, TYPES, Store
from raft.objects.durable.values import keys, pack, unpack
from raft.objects.durable.values.specs import Part, Recorded, TypeSpec
from raft.objects.earlier import specs as frozen
from raft.objects.earlier.schema import Schema


def converting(schema: bytes, slices: Iterator[list[Any]], store: Store) -> Iterator[None]:
    """Fill the empty `store` from a snapshot with `schema`, in steps."""
    if not schema:
        # The rows of a snapshot from before the first schema do not count.
        next((each for each in slices if each[0] == END), None)
        return
    if (stored := Schema.decode(schema)).format < 2:
        raise BadConfiguration(
            "it has the format of txraft 0.1; convert it first, with `raft convert --backup`"
        )
    specs = {name: _spec(each.spec) for name, each in stored.state.items()}
    own = {at: Part(it, names=(at,)) for at, it in specs.items() if not at.startswith("_raft_")}
    store[TYPES].exchange(b"", pack(Recorded(own)))
    for name, *content in slices:
        if name == END:
            return
        if specs[name].kind == "table":
            spec, (plain_keys, rows) = specs[name].items[0], unpack(content[0])
            encode = keys.encoder(spec)
            for key, row in zip(plain_keys, rows, strict=True):
                store[name].exchange(encode(keys.from_plain(spec, key)), row)
        else:
            store[FIELDS].exchange(name.encode(), content[0])
        yield
    raise ValueError("the snapshot is cut off")


def _spec(old: frozen.TypeSpec) -> TypeSpec:
    """Return the spec that `Durable` has for the same annotation, without names of classes."""
    members = list(_members(old))
    return members[0] if len(members) == 1 else TypeSpec("union", tuple(members))


def _members(old: frozen.TypeSpec) -> Iterator[TypeSpec]:
    if old.kind == "union":
        yield from (member for each in old.items for member in _members(each))
        return
    if None in old.values:
        yield TypeSpec("None")
    values = tuple(each for each in old.values if each is not None)
    if values or old.kind != "enum":
        fields = {name: _part(name, each) for name, each in old.fields.items()}
        yield TypeSpec(
            old.kind, tuple(map(_spec, old.items)), fields, values, old.names | old.aliases
        )


def _part(name: str, old: frozen.Field) -> Part:
    """Convert a field of a record. Rows from before it was added lack it, and have its default."""
    if old.default is msgspec.UNSET:
        return Part(_spec(old.spec), names=(name,))
    holder = frozen.strict_type(frozen.TypeSpec("record", fields={name: old}), has_defaults=True)
    return Part(_spec(old.spec), True, pack(frozen.to_plain(holder())[name]), (name,))
