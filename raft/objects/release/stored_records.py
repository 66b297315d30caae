"""The records in the rows of one release, and the fields that a command's input may fill."""

from __future__ import annotations

from collections import defaultdict

from raft.objects.durable.values.specs import TypeSpec
from raft.objects.release.description import Description


class StoredRecords:
    """Collects them from a description.

    Attributes:
        tags: those of all stored records.
        nested: those of the records within a row. Without a key, a node cannot tell which one of
            them a caller replaces.
        fields: the stored fields, such as "Tag.owner" or "tags", by their names in the code.
    """

    def __init__(self, description: Description) -> None:
        self.tags: set[str] = set()
        self.nested: set[str] = set()
        self.fields: defaultdict[str, set[str]] = defaultdict(set)
        for part in description.parts(description.fields).values():
            self.fields[part.names[-1]].add(part.names[-1])
            row = part.spec.items[1] if part.spec.kind == "table" else part.spec
            for each in row.alternatives:
                self._add(each, is_nested=False)

    def _add(self, spec: TypeSpec, is_nested: bool) -> None:
        if spec.kind == "record":
            self.tags.add(spec.tag)
            if is_nested:
                self.nested.add(spec.tag)
        for part in spec.fields.values():
            self.fields[part.names[-1]].add(f"{spec}.{part.names[-1]}")
        for each in (*spec.items, *(it.spec for it in spec.fields.values())):
            self._add(each, is_nested=True)
