"""Fails a migration that adds a broken reference.

The missing keys are compared, and not the referring rows, because those may get new keys. Only the
new function is at hand for the former rows. That says nothing of a target that the migration has
made or given other keys, so no broken reference to such a one may remain.
"""

from __future__ import annotations

from collections import Counter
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
        found = Counter[bytes]()
        if self._keeps_keys(target):
            former = self._broken(definition, self._former[field], self._former[target])
            found.update(split(each)[0] for each in former)
        if not (added := Counter(split(each)[0] for each in left) - found):
            return
        entry = next(each for each in reversed(left) if split(each)[0] in added)
        target_key = refusal_for(definition, entry, is_deleted=False).target_key
        unit.last_row = field.name, split(entry)[1]
        unit.last_values = f"{definition.name} refers to {target.name}[{target_key!r:.200}]"
        raise CommandError(
            "bad-value",
            f"it leaves {added.total():,} new broken reference(s) in the index {definition.name}; "
            f"let it store the missing keys in {target.name}, or change or delete the rows of "
            f"{field.name} that refer to them. An older one counts as new if the migration fills "
            f"{target.name} or changes its keys, or if this code cannot read the former row",
        )

    def _keeps_keys(self, target: Field) -> bool:
        """Return whether the target has kept a key, and has not both lost and gained some."""
        before, after = self._former[target], self._unit.store[target.table]
        kept_count = 0
        for key, _ in before.forwards(MISSING):
            self._unit.touch(target, key)
            kept_count += after.get(key) is not MISSING
        return kept_count > 0 and kept_count in (before.count, after.count)

    def _broken(
        self, definition: Definition, rows: SortedRows, targets: SortedRows
    ) -> Iterator[bytes]:
        """Yield the entries whose values are not keys. A row whose value is unknown has none."""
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
