"""Counts the rows that the migrations have changed in each field, and refuses unintended changes.

A row that a migration rebuilds from its former row passes through the application's constructors,
which may ignore a key, convert a value a second time, or choose another class.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from functools import cached_property
from typing import Any

from raft.errors import CommandError
from raft.objects.durable.migrations.differences import Comparing, Difference, Path
from raft.objects.durable.migrations.migration_unit import MigrationUnit
from raft.objects.durable.migrations.places import RETYPED, Place
from raft.objects.durable.reader.named_fields import Named
from raft.objects.durable.rows.fields import Field
from raft.objects.durable.values import unpack
from raft.objects.durable.values.nodes import TAG
from raft.objects.durable.values.records import Slot
from raft.objects.durable.values.shapes import Misfit
from raft.objects.interfaces import ChangedField


class Review:
    """The comparison at the end of one switch. `read_names` is called at most once."""

    def __init__(self, unit: MigrationUnit, read_names: Callable[[], Named]) -> None:
        self._unit, self._read_names = unit, read_names
        self.changed_fields: list[ChangedField] = []

    @cached_property
    def _named(self) -> Named:
        return self._read_names()

    def compare(
        self, field: Field, place: Place, rows: Iterable[tuple[bytes, bytes, bytes]]
    ) -> None:
        """Take the key and both contents of each row that was written, or raise `CommandError`."""
        unit, comparing, counts = self._unit, Comparing(field.node), Counter[str]()
        rebuilt = unit.rebuilt.get(field, ())
        retyped = place.retyped_fields()
        usual_count = 0
        for key, former, content in rows:
            unit.progress += 1
            before, after = unpack(former), unpack(content)
            if retyped and _differ_only_in(retyped, before, after):
                usual_count += 1
                continue
            found = [*comparing.differences(_carried(place, before), after)]
            for each in found:
                if name := each.name_within(field.name, found):
                    counts[name] += 1
            if found and key in rebuilt:
                self._check(field, key, found)
        counts.update({f"{field.name}.{each.name}": usual_count for each in retyped or ()})
        self.changed_fields += [ChangedField(*each) for each in sorted((+counts).items())]

    def _check(self, field: Field, key: bytes, found: Collection[Difference]) -> None:
        unstored = {each.path for each in found if not each.before.is_stored}
        for each in found:
            if each.is_unnamed(self._named, found) and self._named.is_known:
                name = ".".join((field.name, *(it for it in each.path if it != TAG)))
                name = f"the class of {name}" if TAG in each.path else name
                self._unit.last_row = (field.name, key) if field.is_table else None
                self._unit.last_values = "{} would change from {} to {}".format(name, *each.shown())
                remedy = _remedy(field, min(filter(None, unstored), default=("field",)))
                raise CommandError(
                    "bad-value",
                    f"it would change {name} but never names it. To keep the stored value, "
                    f"{remedy}. If the change is intended, let the migration name that "
                    f"{'class' if TAG in each.path else 'field'}",
                )


def _remedy(field: Field, retyped: Path) -> str:
    if not field.is_table:
        return "assign it after building the record"
    changes = "".join(f'{{"{name}": ' for name in retyped) + "..." + "}" * len(retyped)
    return (
        "rebuild no record, and return dicts of only the changed fields, as in "
        f"convert_rows(self.{field.name}, lambda row: {changes}), with a list of dicts for a list"
    )


def _differ_only_in(slots: list[Slot], before: dict[str, Any], after: dict[str, Any]) -> bool:
    """Decide the usual case quickly, because commands wait for it."""
    return before | {it.stored_name: after.get(it.stored_name) for it in slots} == after


def _carried(place: Place, plain: Any) -> Any:
    try:
        return place.carried(plain)
    except Misfit:
        return RETYPED
