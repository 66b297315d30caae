"""Fails a migration that leaves more broken references than it has found.

The numbers are compared, and not the rows, because a migration may give every row a new key.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from raft.errors import CommandError
from raft.objects.durable.indexes.definition import Definition
from raft.objects.durable.indexes.references import refusal_for
from raft.objects.durable.migrations.migration_unit import MigrationUnit
from raft.objects.durable.rows.fields import Field
from raft.objects.durable.state.index_entries import UNKNOWN, RowEntries, split
from raft.objects.durable.state.store import Write
from raft.objects.table import MISSING, SortedRows


class MigratedReferences:
    """Keeps the rows from before the migrations, and compares them with those after."""

    def __init__(self, unit: MigrationUnit, references: list[tuple[Definition, Field]]) -> None:
        """Take the indexes with their targets."""
        self._unit = unit
        self._references = references
        fields = {it for definition, target in references for it in (definition.field, target)}
        self._former = {
            each: unit.store[each.table].fork() if each.is_recorded else each.initial
            for each in fields
        }

    def check(self, writes: list[Write]) -> None:
        """Raise `CommandError` if the `writes` of the migrations have added broken references."""
        written = {table for table, _, _ in writes} if self._references else set()
        for definition, target in self._references:
            if definition.field.table in written or target.table in written:
                self._compare(definition, target)

    def _compare(self, definition: Definition, target: Field) -> None:
        field, unit = definition.field, self._unit
        left = list(self._broken(definition, unit.store[field.table], unit.store[target.table]))
        if not left:
            return
        found = set(self._broken(definition, self._former[field], self._former[target]))
        if len(left) <= len(found):
            return
        entry = next(each for each in left if each not in found)
        target_key = refusal_for(definition, entry, is_deleted=False).target_key
        unit.last_row = field.name, split(entry)[1]
        unit.last_values = f"{definition.name} refers to {target.name}[{target_key!r:.200}]"
        raise CommandError(
            "bad-value",
            f"it leaves {len(left):,} broken reference(s) in the index {definition.name}, and has "
            f"found {len(found):,}; let it store the missing keys in {target.name}, or change or "
            f"delete the rows of {field.name} that refer to them",
        )

    def _broken(
        self, definition: Definition, rows: SortedRows, targets: SortedRows
    ) -> Iterator[bytes]:
        """Yield the entries whose values are no keys. A row whose value is unknown has none."""
        for key, content in rows.forwards(MISSING):
            self._unit.touch(definition, key)
            for entry in _entries(definition, key, content) or ():
                if entry < UNKNOWN and targets.get(split(entry)[0]) is MISSING:
                    yield entry


def _entries(definition: Definition, key: bytes, content: bytes) -> RowEntries:
    # The migration may have changed the types, so a converter may raise anything for a former row.
    with suppress(LookupError, TypeError, ValueError):
        return definition.stored_entries(key, content)
    return None
