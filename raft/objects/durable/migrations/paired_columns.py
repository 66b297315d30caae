"""Compares the usual rows in batches, because commands wait for the comparison.

It takes the stored rows and the new ones apart together, a column at a time, and skips each column
that is equal. It refuses nothing. A row that may have an unintended change is left to `Comparing`,
and so is any form other than records, lists, dicts, and members of unions that keep their class.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, cached_property, partial
from itertools import chain, compress, repeat
from operator import itemgetter, ne
from typing import Any, NamedTuple

from raft.objects.durable.migrations.differences import Path, has_records, is_rewritten
from raft.objects.durable.migrations.places import RETYPED, Member, Place
from raft.objects.durable.values import unpack
from raft.objects.durable.values.marks import EXTRAS
from raft.objects.durable.values.nodes import TAG, Node, is_wrapper
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.unions import Union
from raft.objects.table import MISSING


class Values(NamedTuple):
    """All values in one place of a batch, and for each the number of its row, in rising order."""

    values: Sequence[Any]
    rows: Sequence[int]

    def where(self, selectors: Iterable[object]) -> Values:
        """Return the values whose selectors are true."""
        selectors = [*selectors]
        return Values([*compress(self.values, selectors)], [*compress(self.rows, selectors)])


class Batch:
    """The findings for `count` rows. `is_named` says whether a field of that name may change.

    Attributes:
        changed: the rows in which each column differs.
        resized: the rows in which a field that may change has more or fewer records.
        unusual: the rows that were not compared completely.
        doubtful: those in which a stored value may have changed without its name.
    """

    def __init__(self, count: int, is_named: Callable[[str], bool]) -> None:
        self.count, self._is_named = count, is_named
        self.changed: defaultdict[Path, set[int]] = defaultdict(set)
        self.resized: dict[Path, set[int]] = {}
        self.unusual: set[int] = set()
        self.doubtful: set[int] = set()
        self._slices: dict[int, tuple[object, list[slice]]] = {}

    def by_row(self, column: Values) -> list[Sequence[Any]]:
        """Return the values of each row."""
        # The fields of a record share one list of rows, which is kept so that its `id` stays.
        if (key := id(column.rows)) not in self._slices:
            bounds = [*map(bisect_left, repeat(column.rows), range(self.count + 1))]
            self._slices[key] = column.rows, [*map(slice, bounds, bounds[1:])]
        return [*map(column.values.__getitem__, self._slices[key][1])]

    def may_change(self, path: Path) -> bool:
        """Return whether the migrations name the field at `path`, or that is the whole row."""
        return not path or self._is_named(path[-1])

    def around(self, path: Path, rows: dict[Path, set[int]]) -> set[int]:
        """Return the `rows` of all places that contain the one at `path`."""
        return set[int]().union(*(rows.get(path[:at], ()) for at in range(len(path))))

    def with_other_counts(self, before: Values, after: Values) -> set[int]:
        """Return the rows that have more or fewer values than before."""
        if before.rows == after.rows:
            return set()
        counts = (map(len, self.by_row(each)) for each in (before, after))
        return {*compress(range(self.count), map(ne, *counts))}


Step = Callable[[Values, Values, Batch], None]
"""Compares the former and the new values in one place."""


def step_for(path: Path, node: Node, place: Place | None) -> Step:
    """Return the step for a place. Without `place`, this code reads the former values as such."""
    place = None if place is None or place.is_same else place
    if not has_records(node):
        return partial(_compare_field, path, node, place)
    if isinstance(node, Union) or (place is not None and place.stored.kind == "union"):
        return _Members(path, node, place).compare
    return _member_step(path, node, place.member_of(None)[0] if place else None)


def _member_step(path: Path, node: Node, member: Member | None) -> Step:
    if member is not None and (member.node is not node or member.stored.back):
        return _give_up
    if isinstance(node, Record):
        return _Records(path, node, member).compare
    if node.kind not in ("list", "dict"):
        return _give_up
    places = member.items if member else [None] * len(node.items)
    steps = [step_for(path, *each) for each in zip(node.items, places, strict=True)]
    return partial(_compare_items, list if node.kind == "list" else dict, steps)


def _give_up(before: Values, after: Values, batch: Batch) -> None:
    batch.unusual.update(before.rows, after.rows)


def _compare_items(
    kind: type, steps: list[Step], before: Values, after: Values, batch: Batch
) -> None:
    """Compare the items of lists, or the keys and the values of dicts."""
    # An earlier release may have stored them as the members of a union.
    is_tagged = kind is dict and any(map(is_wrapper, before.values))
    if is_tagged or {*map(type, before.values)} - {kind}:
        _give_up(before, after, batch)
        return
    sides = [
        (each.values, [*chain.from_iterable(map(repeat, each.rows, map(len, each.values)))])
        for each in (before, after)
    ]
    parts: list[Any] = [iter] if kind is list else [dict.keys, dict.values]
    for part, step in zip(parts, steps, strict=True):
        one, other = (Values([*chain.from_iterable(map(part, it))], rows) for it, rows in sides)
        step(one, other, batch)


def _compare_field(
    path: Path, node: Node, place: Place | None, before: Values, after: Values, batch: Batch
) -> None:
    retyped: set[int] = set()
    if place is not None and place.is_retyped:
        before, retyped = Values([RETYPED] * len(before.rows), before.rows), {*before.rows}
    elif place is not None:
        before = Values([*map(place.carried_or_retyped, before.values)], before.rows)
        retyped = {*before.where(each is RETYPED for each in before.values).rows}
    changed = batch.changed[path]
    changed |= retyped
    if retyped.issuperset(before.rows) and retyped.issuperset(after.rows):
        return
    ones, others = batch.by_row(before), batch.by_row(after)
    rows = {*compress(range(batch.count), map(ne, ones, others))} - retyped
    # Each release writes such values in the same way. But NaN differs from itself.
    if node.exact is float or {*map(type, before.values)} != {node.exact}:
        rows = {at for at in rows if not is_rewritten(node, ones[at], others[at])}
    changed |= rows
    if rows and not batch.may_change(path):
        resized = rows & batch.around(path, batch.resized)
        batch.doubtful |= rows - {at for at in resized if _is_filtered(ones[at], others[at])}


def _is_filtered(one: Sequence[Any], other: Sequence[Any]) -> bool:
    """Return whether the longer of two columns has all values of the shorter, in their order."""
    shorter, longer = (one, iter(other)) if len(one) < len(other) else (other, iter(one))
    return all(each in longer for each in shorter)


class _Members:
    """The step for a place that is a union, or was one."""

    def __init__(self, path: Path, node: Node, place: Place | None) -> None:
        self._node, self._place = node, place
        self._member_step = cache(partial(_member_step, path))
        self._steps: dict[tuple[object, object], Step | None] = {(None, None): None}

    def compare(self, before: Values, after: Values, batch: Batch) -> None:
        """See `Step`."""
        if resized := batch.with_other_counts(before, after):
            batch.unusual |= resized
            before, after = (
                it.where(at not in resized for at in it.rows) for it in (before, after)
            )
        forms = [*zip(map(_form, before.values), map(_form, after.values), strict=True)]
        for form in {*forms} - self._steps.keys():
            at = forms.index(form)
            is_known = MISSING not in form
            step = self._step(before.values[at], after.values[at]) if is_known else _give_up
            self._steps[form] = step
        steps = [*map(self._steps.__getitem__, forms)]
        for each in filter(None, {*steps}):
            selectors = [it is each for it in steps]
            each(before.where(selectors), after.where(selectors), batch)

    def _step(self, before: Any, after: Any) -> Step:
        member = self._place and self._place.member_of(before)[0]
        node = member.node if member else self._own_member(before)
        if node is None or node is not self._own_member(after) or not has_records(node):
            return _give_up
        return self._member_step(node, member)

    def _own_member(self, plain: Any) -> Node | None:
        return self._node.member_of(plain)[0] if isinstance(self._node, Union) else self._node


def _form(plain: Any) -> object:
    """Return what decides to which member of a union a value belongs, or else `MISSING`."""
    if type(plain) is dict:
        tag = plain.get(TAG, "")
        return tag if type(tag) is str and not is_wrapper(plain) else MISSING
    if plain is None:
        return None
    return list if type(plain) is list else MISSING


class _Records:
    """The step for the records of one class."""

    def __init__(self, path: Path, node: Record, member: Member | None) -> None:
        self._path, self._node, self._member = path, node, member
        had_extras = member.stored.extras if member else EXTRAS in node.foreign
        self._may_have_extras = node.allows_extras or had_extras

    @cached_property
    def _fields(self) -> list[tuple[str, Any, bool, Step]]:
        """The stored name, first default, `is_same` and step of each. One may have this record."""
        member, found = self._member, []
        for name, at, node, _ in self._node.slots:
            place = member.fields.get(at) if member else None
            default = member.value_in({}, at) if member and place else MISSING
            if place is None and (content := self._node.first_defaults.get(at)):
                default = unpack(content)
            step = step_for((*self._path, name), node, place)
            found.append((at, default, place is None or place.is_same, step))
        return found

    def compare(self, before: Values, after: Values, batch: Batch) -> None:
        """See `Step`."""
        if not (before.rows or after.rows):
            return
        for side in (before, after) if self._may_have_extras else ():
            batch.unusual.update(side.where(EXTRAS in each for each in side.values).rows)
        resized = batch.with_other_counts(before, after)
        batch.resized[self._path] = resized if resized and batch.may_change(self._path) else set()
        for name, default, is_same, step in self._fields:
            one, other = _column(before, name, default), _column(after, name, MISSING)
            if not is_same or one != other:
                step(one, other, batch)


def _column(records: Values, name: str, default: Any) -> Values:
    try:
        return Values([*map(itemgetter(name), records.values)], records.rows)
    except KeyError:
        found = Values([each.get(name, default) for each in records.values], records.rows)
        return found.where(each is not MISSING for each in found.values)


def counts_in(batch: Batch, left_out: set[int]) -> Iterator[tuple[Path, int]]:
    """Yield the number of changed rows for each column, unless one around it stands for them."""
    for path, rows in batch.changed.items():
        yield path, len(rows - left_out - batch.around(path, batch.changed))
