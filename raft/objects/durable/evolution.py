"""Compares this node's fields with the recorded types, and records them when it leads."""

from __future__ import annotations

from collections.abc import Collection

import msgspec
from msgspec.structs import replace

from raft.objects.durable import shapes
from raft.objects.durable.shapes import Part, Recorded
from raft.objects.durable.store import TYPES, Store, Write
from raft.objects.durable.unit import Field
from raft.objects.durable.values import pack
from raft.objects.table import MISSING

_decode = msgspec.msgpack.Decoder(Recorded).decode


class Evolution:
    """Sets the `problem` of each field that cannot read what is stored."""

    def __init__(self, fields: list[Field], retired: Collection[str]) -> None:
        self._fields, self._retired = fields, retired
        self._content: object = None
        self._wanted, self._new = b"", list[Field]()

    def follow(self, store: Store) -> None:
        """Compare again if the recorded types have changed."""
        if (content := store[TYPES].get(b"")) != self._content:
            self.compare(content)

    def compare(self, content: bytes, replaced: Collection[Field] = ()) -> list[str]:
        """Compare with the recorded `content`, except for the `replaced`; return the problems."""
        recorded = Recorded() if content is MISSING else _decode(content)
        own = {each.stored_name: Part(each.shape) for each in self._fields}
        found, accepted, self._new = dict(recorded.fields), [*recorded.accepted], []
        for field in self._fields:
            name, mark = field.stored_name, shapes.fingerprint(field.stored_name, field.shape)
            before, field.problem = recorded.fields.get(name), ""
            if before is None or field in replaced:
                if before is None:
                    field.problem = shapes.renaming(recorded.fields, own, name, "", self._retired)
                    self._new += [] if field.problem else [field]
                shape = field.shape
                accepted = [each for each in accepted if each.partition(" ")[0] != name]
            elif f"{name} {mark}" in accepted:
                shape = before.shape
            else:
                texts = shapes.problems(before.shape, field.shape, field.name, self._retired)
                field.problem, shape = "; ".join(texts), shapes.merged(before.shape, field.shape)
            if not field.problem:
                found[name], field.last = Part(shape), (None, None)
                accepted += [] if f"{name} {mark}" in accepted else [f"{name} {mark}"]
                field.node.learn(shape.items[1] if field.is_table else shape)
        problems = [each.problem for each in self._fields if each.problem]
        for name in found.keys() - own.keys() if not problems else ():
            found[name] = replace(found[name], gone=True)
        self._content, self._wanted = content, pack(Recorded(found, accepted))
        return problems

    def record(self, store: Store) -> list[Write]:
        """Store this code's types, and the initial rows of new fields, unless that is done."""
        self.follow(store)
        if self._content == self._wanted:
            return []
        writes = [(TYPES, b"", self._wanted), *(it for each in self._new for it in each.initial)]
        store.put(writes)
        self.follow(store)
        return writes
