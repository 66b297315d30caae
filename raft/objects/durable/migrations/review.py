"""Counts the rows that the migrations have changed in each field, and refuses unintended changes.

A row that a migration rebuilds from its former row passes through the application's constructors,
which may ignore a key, convert a value a second time, or choose another class. It is compared with
the former row under its key, unless the data shows that the table's rows have moved.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cached_property, partial
from typing import Any, Final

from attrs import Factory, define

from raft.errors import CommandError
from raft.objects.durable.migrations.differences import (
    COUNT,
    Columns,
    Comparing,
    Difference,
    Path,
)
from raft.objects.durable.migrations.migration_unit import MigrationUnit
from raft.objects.durable.migrations.moved_rows import Exchanges, replaced_values
from raft.objects.durable.migrations.paired_columns import Batch, Values, counts_in, step_for
from raft.objects.durable.migrations.places import Place
from raft.objects.durable.reader.named_fields import Named
from raft.objects.durable.rows.fields import Field
from raft.objects.durable.values import unpack
from raft.objects.durable.values.nodes import TAG
from raft.objects.interfaces import ChangedField
from raft.objects.table import MISSING, SortedRows

BATCH_BYTES: Final = 16 << 10

Row = tuple[bytes, bytes, bytes]
"""The key, the stored content and the new one."""


@define
class _Unnamed:
    """The changes in the rows of one field that the migrations do not name.

    Attributes:
        first: the key of the first row that has any, and the first change.
        retyped: a field of that row whose type has changed, for an example in the message.
        names: the expressions with which a migration would name them all.
    """

    first: tuple[bytes | None, Difference] | None = None
    retyped: Path = ("field",)
    names: set[str] = Factory(set)
    row_count: int = 0
    exchanges: Exchanges = Factory(Exchanges)

    def add(self, key: bytes | None, changes: list[Difference], row: Iterable[Difference]) -> None:
        """Take the unnamed `changes` among all differences of a `row`."""
        if not changes or self.exchanges.is_found:
            return
        if self.first is None:
            self.first = key, changes[0]
            unstored = (it.path for it in row if it.path and not it.before.is_stored)
            self.retyped = min(unstored, default=self.retyped)
        self.row_count += 1
        for each in changes:
            self.names.update(_naming(each))
            self.exchanges.add(each)


class Review:
    """The comparison at the end of one switch. `read_names` is called at most once."""

    def __init__(self, unit: MigrationUnit, read_names: Callable[[], Named]) -> None:
        self._unit, self._read_names = unit, read_names
        self.changed_fields: list[ChangedField] = []

    @cached_property
    def _named(self) -> Named:
        return self._read_names()

    def compare(self, field: Field, place: Place, before: SortedRows, rows: Iterable[Row]) -> None:
        """Take the written `rows` that have a former one in `before`, or raise `CommandError`."""
        unnamed = self._compare_by_key(field, place, rows)
        if self._has_moved(field, before, unnamed):
            self._refuse(field, self._compare_as_a_whole(field, place, before), has_moved=True)
        else:
            self._refuse(field, unnamed, has_moved=False)

    def _compare_by_key(self, field: Field, place: Place, rows: Iterable[Row]) -> _Unnamed:
        unit, comparing, counts = self._unit, Comparing(field.node), Counter[str]()
        unnamed = _Unnamed()
        rebuilt = unit.rebuilt.get(field, ())
        step = step_for((), field.node, place)
        for group in _groups(rows):
            keys, before, after = zip(*group, strict=True)
            before, after = (tuple(map(unpack, each)) for each in (before, after))
            numbers = [*range(len(keys))]
            batch = Batch(len(keys), lambda name: not rebuilt or self._may_change(name))
            step(Values(before, numbers), Values(after, numbers), batch)
            others = batch.unusual | {at for at in batch.doubtful if keys[at] in rebuilt}
            unit.progress += len(keys)
            for path, count in counts_in(batch, others):
                counts[".".join((field.name, *path))] += count
            for at in sorted(others):
                found = [*comparing.differences(place.carried_or_retyped(before[at]), after[at])]
                counts.update(filter(None, (it.name_within(field.name, found) for it in found)))
                if found and keys[at] in rebuilt and not unnamed.exchanges.is_found:
                    unnamed.add(keys[at], self._unnamed_among(found), found)
        self.changed_fields += [ChangedField(*each) for each in sorted((+counts).items())]
        return unnamed

    def _has_moved(self, field: Field, before: SortedRows, unnamed: _Unnamed) -> bool:
        """Return whether rebuilt rows are under other keys than their former ones."""
        unit = self._unit
        if not (field.is_table and field in unit.handed_out and unit.rebuilt.get(field)):
            return False
        if unnamed.exchanges.is_found:
            return True
        after = unit.store[field.table]
        new_count = sum(before.get(key) is MISSING for key, _ in after.forwards(MISSING))
        has_lost_key = after.count - new_count < before.count
        # A few new rows beside dropped ones do not explain many rows that differ.
        return has_lost_key and new_count >= max(1, unnamed.row_count)

    def _compare_as_a_whole(self, field: Field, place: Place, before: SortedRows) -> _Unnamed:
        unit, comparing, unnamed = self._unit, Comparing(field.node), _Unnamed()
        after = unit.store[field.table]

        def columns(rows: SortedRows, others: SortedRows, carry: Any) -> Iterator[Columns]:
            for key, content in rows.forwards(MISSING):
                unit.progress += 1
                if content != others.get(key):
                    yield comparing.columns(carry(unpack(content)))

        def may_change(path: Path) -> bool:
            name = path[-1] if path else COUNT
            return name == COUNT or self._named.has(name) or self._may_be_assigned(path)

        former = partial(columns, before, after, place.carried_or_retyped)
        new = partial(columns, after, before, lambda plain: plain)
        unnamed.add(None, self._unnamed_among([*replaced_values(former, new, may_change)]), ())
        return unnamed

    def _may_change(self, name: str) -> bool:
        """Return whether a change of a field needs no check, whatever is around that field."""
        return self._named.has(name) or not (self._named.is_known or self._unit.doubtful_names)

    def _may_be_assigned(self, path: Path) -> bool:
        """Return whether a change may come from `setattr` or the like, and not from a dict."""
        return not self._named.is_known and self._unit.doubtful_names.isdisjoint(path)

    def _unnamed_among(self, found: Collection[Difference]) -> list[Difference]:
        unnamed = (each for each in found if each.is_unnamed(self._named, found))
        return [each for each in unnamed if not self._may_be_assigned(each.path)]

    def _refuse(self, field: Field, unnamed: _Unnamed, has_moved: bool) -> None:
        if unnamed.first is None:
            return
        key, first = unnamed.first
        name = ".".join((field.name, *(it for it in first.path if it != TAG)))
        name = f"the class of {name}" if TAG in first.path else name
        self._unit.last_row = (field.name, key) if field.is_table and key else None
        self._unit.last_values = "{} would change from {} to {}".format(name, *first.shown())
        if field in self._unit.with_dicts:
            remedy = _remedy_within_dict(first.path)
        else:
            remedy = f"To keep the stored value, {_remedy(field, unnamed.retyped, has_moved)}"
        raise CommandError(
            "bad-value",
            f"it would change {name} but never names it. If that is intended, add the line "
            f"`_ = {', '.join(sorted(unnamed.names))}` to the migration. {remedy}",
        )


def _naming(changed: Difference) -> list[str]:
    """Return the expressions with which a migration says that it intends a change."""
    *around, name = changed.path
    if name != TAG:
        return [f'"{name}"']
    # Without a new class, records were only dropped or reordered within the field around them.
    return changed.excess()[1] or [f'"{each}"' for each in around[-1:]]


def _remedy(field: Field, retyped: Path, has_moved: bool) -> str:
    if not field.is_table:
        return "assign it after building the record"
    if has_moved:
        call = f"convert_rows(self.{field.name}, new_key=lambda key, row: ...)"
        return f"rebuild no record, and change the keys with {call}"
    changes = "".join(f'{{"{name}": ' for name in retyped) + "..." + "}" * len(retyped)
    return (
        "rebuild no record, and return dicts of only the changed fields, as in "
        f"convert_rows(self.{field.name}, lambda row: {changes}), with a list of dicts for a list"
    )


def _remedy_within_dict(path: Path) -> str:
    place = ".".join(path[:-1]) or "the row"
    return (
        "Otherwise leave that key out of the dict. If a constructor has changed the value, build "
        f"no new record for {place}, but give a dict of its changed fields"
    )


def _groups(rows: Iterable[Row]) -> Iterator[list[Row]]:
    group: list[Row] = []
    size_bytes = 0
    for row in rows:
        group.append(row)
        size_bytes += len(row[1]) + len(row[2])
        if size_bytes >= BATCH_BYTES:
            yield group
            group, size_bytes = [], 0
    if group:
        yield group
