"""Converts the snapshot of a `Replicated` or `Coordinated` class, without the class's code."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from raft.errors import BadConfiguration
from raft.objects.durable import keys
from raft.objects.durable.shapes import Part, Recorded, Shape
from raft.objects.durable.store import END, FIELDS, TYPES, Store
from raft.objects.durable.values import pack, unpack
from raft.objects.frozen import shapes as frozen
from raft.objects.frozen.schema import Schema


def converting(schema: bytes, slices: Iterator[list[Any]], store: Store) -> Iterator[None]:
    """Fill the empty `store` from a snapshot with `schema`, in steps. Rows keep their bytes."""
    if (stored := Schema.decode(schema)).format < 2:
        raise BadConfiguration(
            "the data has the format of txraft 0.1; finish that upgrade with the former base "
            "class, and then change only the base class"
        )
    shapes = {name: _shape(each.shape) for name, each in stored.state.items()}
    own = {name: Part(it) for name, it in shapes.items() if not name.startswith("_raft_")}
    store[TYPES].exchange(b"", pack(Recorded(own)))
    for name, *content in slices:
        if name == END:
            return
        if shapes[name].kind == "table":
            shape, (plain_keys, rows) = shapes[name].items[0], unpack(content[0])
            encode = keys.encoder(shape)
            for key, row in zip(plain_keys, rows, strict=True):
                store[name].exchange(encode(keys.from_plain(shape, key)), row)
        else:
            store[FIELDS].exchange(name.encode(), content[0])
        yield
    raise ValueError("the snapshot is cut off")


def _shape(old: frozen.Shape) -> Shape:
    fields = {
        name: Part(_shape(each.shape), each.default is not msgspec.UNSET)
        for name, each in old.fields.items()
    }
    return Shape(old.kind, tuple(map(_shape, old.items)), fields, old.values, old.names)
